"""What happens to calls that come faster than they can be answered. There are three rules:

1. A call whose deadline has passed doesn't start.
2. A host rejects a call that it expects to miss its deadline (``admission``). One ``estimator`` serves all queues.
3. A calling node limits its calls in flight (``limiter``). The excess waits in a ``throttle``, under rules 1 and 2.
"""
