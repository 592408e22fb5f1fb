"""Durable background jobs beside Celery on Redis."""
