"""Servers, their methods and their supervisors. The functions that call a server are in ``process``.

gen_server    the base class of servers
results       special results of their callbacks
start         starts a server
server_loop   runs a server
pooled        runs a server that is an instance of a pool
stuck         finds stuck handlers, also for entities
system        answers the requests of OTP's sys

methods       @method, and the form of its requests
parameters    checks the arguments of a call
decorated     does so below a decorator
method_calls  finds and runs the method of a request
call_tasks    starts the tasks of concurrent calls
waiting       holds the calls that can't begin yet
call_queue    decides their order
callers       notices a caller that has left
batches       @batched
batch_shares  relates batches to their calls
handles       the caller's side of methods
streamed      streamed replies
reader_watch  notices a reader that has left its stream

supervisor          starts and restarts a list of processes
dynamic_supervisor  does so for processes that come and go
supervision         the rules that both share
child               the specifications of their children
"""
