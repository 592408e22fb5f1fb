"""The rows. A group is a function that shares one cluster among its rows."""
