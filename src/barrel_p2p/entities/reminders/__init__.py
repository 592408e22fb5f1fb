"""The reminders that entities set for themselves: how a host finds those that are due, and those of 0.2.0."""
