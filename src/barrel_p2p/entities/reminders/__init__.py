"""The reminders of entities: setting and running them, finding those that are due, and reading those of 0.2.0."""
