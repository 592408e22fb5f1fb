"""The reminders of entities: setting and running them, and finding those that are due."""
