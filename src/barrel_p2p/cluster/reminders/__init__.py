"""Reminders: messages that are delivered at a given time, even if any node dies before then."""
