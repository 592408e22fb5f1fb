"""The programs that run the Python rivals."""
