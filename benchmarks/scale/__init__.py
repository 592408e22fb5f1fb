"""Checks of large sizes. They have no rival, and publish no figures."""
