"""The processes of one node, with their links, monitors and calls. Nothing here knows the network.

The modules that each operation passes:

    spawn:  spawning > runtime (the process table) > process > steps (runs the coroutine)
    send:   api > runtime > the mailbox in process or bounded, or ``Remote`` for another node
    call:   call > names (finds the server) > signals (monitors it) > as a send; deadlines has the timeout
    wait:   backpressure (holds the senders to a busy channel or a full mailbox)
    exit:   steps > reasons > signals (tells links and monitors)

``Remote`` in signals is what the network must implement.

``Process``, ``Runtime``, ``Signals`` and ``Gate`` know each other. So these modules, the *kernel*, may name each
other's types in a circle. No import runs in a circle, and all other modules stay out of it::

    bounded  call  current  lineage  middleware  names  process  readers  runtime  shutdown  signals  steps  task
    threads  timers  traced  backpressure/gates  backpressure/queues  backpressure/stalls  backpressure/waits
"""
