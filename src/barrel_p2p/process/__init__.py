"""The processes of one node, with their links, monitors and calls. Nothing here knows the network.

process      the record of a process, and the gates that suspend senders
bounded      a process whose mailbox has a bound
steps        runs the coroutine of a process and interrupts it
signals      links, monitors and exit signals, and what the network must implement (``Remote``)
reasons      exit reasons
runtime      the process table: names, sending, spawning, stopping
current      the process that runs the calling code

api          send, receive, link, monitor, exit, register, ...
spawning     spawn, spawn_link, spawn_monitor
timers       send_after, cancel_timer
names        names that a registry keeps: global_, via
offload      functions in other OS processes
workers      these processes
guard        refuses to start a node in them
io           printing to the group leader
incidents    recent crashes and failed calls
subscribers  processes that get the events of a service

call         call, cast, reply, stop
requests     calls whose replies are awaited later
multi_call   calls to many nodes at once
deadlines    the timeouts of calls
system       inspects and controls a running server, like OTP's sys
"""

from barrel_p2p.support.moved import keep_importable

_MOVED = (
    "child decorated gen_server handles method_calls methods parameters reader_watch results server_loop streamed "
    "supervisor"
)
keep_importable({f"{__name__}.{name}": f"barrel_p2p.servers.{name}" for name in _MOVED.split()})
