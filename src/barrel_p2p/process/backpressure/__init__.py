"""Makes senders wait for a busy channel or a full mailbox.

gates.py    a ``Gate`` suspends the processes that have sent a message or a cast to something full
queues.py   a ``SendQueue`` has the calls that wait for one busy channel, and knows who has filled that channel
waits.py    the waits of a call before it is sent, and whether they count towards its timeout
"""
