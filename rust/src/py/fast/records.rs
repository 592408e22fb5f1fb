//! The Python classes that the fast path works on, and the slots that it uses.

use super::slots::{record, Any, Instance, Layout, Slot};
use super::Fast;
use pyo3::prelude::*;

record!(Pid in "term.types": node, id, serial, creation, _etf);
record!(Reference in "term.types": node, _etf);
record!(ImproperList in "term.types": elements, tail);

record!(QuicTransport in "net.quic": _connections, _endpoint, _messages_came, busy_wait, r#loop);
record!(QuicConnection in "net.quic_connection": _handler, _native, closed, inbox);
record!(Inbox in "net.inbox": _scheduler, _waiting);
record!(Scheduler in "net.inbox": quick);
record!(BusyWait in "net.busy_wait": _is_on);

record!(Process in "process.process":
    aliases, attention, bounded, coro, exit_reason, gates, group_leader, handler, has_begun, links, mailbox,
    monitored_by, monitors, name, pid, reductions, runtime, status, steps, task, timers, waiter, wakes);
record!(Runtime in "process.runtime":
    _last_id, _last_serial, _max_id, _newborn, _task_options, aliases, creation, deadlines, r#loop, name, names,
    peers, processes, reference, remote, supervisors, thread, watching);
record!(Monitor in "process.signals":
    r#ref, watcher, sink, target, reported_as, node, until_answer, is_call, missed, limit);
record!(Peer in "process.signals": links, watching, watched);
record!(Deadlines in "process.deadlines": _queues);

record!(Channel in "distribution.channel":
    _high_water, before_send, calls, connection, is_admin, is_python, name, passing, received_messages, receiver,
    sent_messages, settled, takes_any_floats);
record!(SignalsIn in "distribution.remote.signals_in": _receivers, _runtime);
record!(SignalsOut in "distribution.remote.signals_out": _channels, _propagation);
record!(Propagation in "distribution.remote.trace_token": headers);
