"""Makes senders wait for a busy channel or a full mailbox. docs/concepts/backpressure.md has the rules for users.

A message or a cast is encoded at once. If it finds its channel busy, a ``Gate`` suspends its process. A call waits
*before* it is encoded, in the ``SendQueue`` of its channel, and holds up no work for other nodes. It waits if the
replies of its own process, or its calls to servers and entities, have filled the channel. It also waits if the channel
is congested, and the call of a pool waits at any busy channel. A reply can't wait, so a server defers further calls of
a slow node (``servers/slow_callers.py``).

What stays ordered:

- The calls of one sender to one server. Other short requests go before large ones.
- A spawned process and the calls of its tasks: it is suspended while they fill the channel. Otherwise it could change
  their arguments, or overtake them with a cast.

What is bounded:

- The bytes in a channel. Above half of ``send_hard_limit`` it is congested, and only tiny calls enter without a turn.
  Replies have a budget of their own (``distribution/unsent.py``).
- The work when a channel drains. Waiters are woken only until it is busy again.

What ends each wait:

- The channel drains or closes, or the mailbox has room. That ends the suspension for a message or a cast.
- A pool has lost or suspects its instance on that node. Its calls pick again, and suspended senders go on.
- A call is cancelled, or times out. ``waits.counts_towards_timeout`` decides whether its timeout runs meanwhile. A
  paused timeout still ends the wait for a channel once the peer has taken nothing for that long.
- A process that waits for the calls of its tasks goes on when one has timed out, and none is left in the queue.

The modules::

    gates.py    suspends processes
    queues.py   holds calls and streams, and records who has filled a channel
    backlog.py  orders the requests in a queue
    waits.py    the waits of a call, and the rule for its timeout
    stalls.py   ends the waits for a peer that takes nothing
"""
