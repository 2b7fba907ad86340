"""The reader's side of fetch connections: one request, one response, and a repeat after a cut.

It knows nothing of reads and handles; :mod:`laminar.shuffle.retained` makes the calls, and answers
them. The modules::

    messages      the wire format
    call          a request that can be repeated, and the holder that it is for
    connection    sends one request, and receives its response
    pool          the connections to each holder, and their limits
    membership    what the cluster knows about a holder
    holders       completes a call on the event loop, or decides that its holder is lost
    leases        asks holders to wait for running reads before they close
    thread_calls  completes the usual call in the caller's own thread
"""
