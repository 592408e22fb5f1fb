"""Servers, their methods and their supervisors. The functions that call a server are in ``process``.

The modules that each operation passes:

    start:    gen_server > start > server_loop, or pooled for an instance of a pool > lifespan (``init``)
    request:  handles > methods (its form) > process.call
    answer:   server_loop > method_calls > parameters (checks the arguments) > the program's method
    queue:    waiting > call_queue (the order of calls at a limit)
    restart:  supervisor or dynamic_supervisor > supervision (their rules) > child
"""
