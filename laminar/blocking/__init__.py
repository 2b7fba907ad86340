"""Blocking API: the fabric for ordinary synchronous code.

::

    with laminar.connect(NodeConfig("a", listen="10.0.0.1:7946")) as node:
        with node.exchange("orders", HashPartitioner(["id"], node.ready(3))) as orders:
            for peer, message in orders: ...

The fabric runs in a background thread, so it responds to peers and receives data (up to the
flow-control windows) while the program computes. The objects mirror those of
:class:`~laminar.Node`, with the same behavior and exceptions, and are thread-safe. An exception
from a signal handler, such as Ctrl-C, cancels the call that it interrupts.
"""

from laminar.blocking.exchange import BlockingExchange
from laminar.blocking.node import BlockingKv, BlockingNode, connect
from laminar.blocking.portal import BlockingIterator
from laminar.blocking.shuffle import BlockingShuffle

__all__ = [
    "BlockingExchange",
    "BlockingIterator",
    "BlockingKv",
    "BlockingNode",
    "BlockingShuffle",
    "connect",
]
