"""One backup for a whole cluster: all kinds, all persistent maps, and the reminders of ``node.reminders``."""
