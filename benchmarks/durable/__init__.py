"""Durable calls beside replicated PostgreSQL and Restate."""
