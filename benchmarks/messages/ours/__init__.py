"""The programs that run our nodes."""
