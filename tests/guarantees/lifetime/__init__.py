"""The table of ``test_lifetime.py``: each public operation, in each situation of an ordinary asyncio program."""
