"""Laminar: a shuffle fabric for Arrow record batches.

Batches travel between the nodes of a dataflow job in order, with bounded memory, and with
checkpoint barriers among them. Start with ``ShuffleSender`` and ``ShuffleReceiver`` (one
connection), ``Exchange`` (an operator's view of many), ``Node`` (all of it, with discovery)
or the ``laminar shuffle`` command, which is :func:`run_shuffle` in Python.

Where things are, from the top; an import only ever points down::

    laminar.testing       suites and fakes for tests; imports all, imported by none
    laminar.cli           the command line
    laminar.flow          exactly-once streaming jobs: sources, keyed state, windows, sinks
    laminar.repartition   the job behind ``laminar shuffle``: planner, coordinator, workers
    laminar.sharding      several processes behind the address of one node
    laminar.hosting       who starts workers: this machine, Ray, Dask or Kubernetes
    laminar.blocking      the fabric in a thread of its own, for ordinary synchronous code
    laminar.checkpoint    exactly-once jobs: checkpoints, recovery, the log of decisions
    laminar.io            files and tables, in and out, for both kinds of job
    laminar.state         keyed state: columns, index, snapshots
    laminar.node          one member of a cluster: wires discovery and data plane together
    laminar.admin         what operators ask a node over HTTP: health, members, metrics
    laminar.metadata      what a whole cluster agrees on: a linearizable store, kept by voters
    laminar.bus           small control messages between nodes, at most once
    laminar.consensus     one log that several nodes keep (Raft), and who of them leads
    laminar.shuffle       the data plane: sender, receiver, exchange, aligner, window; the two
                          halves of a session in outbound and inbound; arrow
    laminar.partition     which node gets a row: hash contract, placement, partitioners
    laminar.cluster       who is there: the KV protocol, in memory and on etcd; gossip
    laminar.compat        deprecated features with code of their own: online key rotation
    laminar.wire          frames, control codec, handshake, authentication, keepalive, acceptor
    laminar.storage       objects that are created once, in a folder or a bucket; an append log
                          and a superblock, which survive any crash
    laminar.security      the keys that nodes share, and datagrams sealed with them
    laminar.net           streams, datagrams, TLS; the only place that touches a socket
    laminar.reloading     values that are read from files, and again when they change
    laminar.config        limits and settings, each with its unit in its name
    laminar.model         the vocabulary: NodeId, Epoch, CheckpointBarrier, ...
    laminar.errors        every error, as one tree

The names in ``__init__.pyi`` load when first used, so ``import laminar`` costs next to nothing.
"""

from __future__ import annotations

import sys
from importlib import import_module

__version__ = "0.2.0"


def _homes() -> dict[str, str]:
    """The module of each public name."""
    stub = __loader__.get_data(f"{__file__}i").decode()
    imports = (line.split() for line in stub.splitlines() if line.startswith("from "))
    return {name: module for _, module, _, name, *_ in imports}


_HOMES = _homes()
__all__ = list(_HOMES)
_DEPRECATED = {
    "NoCreditError": "use Backpressure",
    "SchemaChanged": "compare batch.schema; it is delivered only with schema_change='announce'",
    "VNode": "use int",
}


def __getattr__(name: str) -> object:
    if name not in _HOMES:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    # importlib resolves the names of `import *` itself, whether or not the program uses them.
    if name in _DEPRECATED and not sys._getframe(1).f_locals.get("recursive"):
        import_module("laminar.deprecation").deprecated(f"laminar.{name}", _DEPRECATED[name])
    value: object = getattr(import_module(_HOMES[name]), name)
    globals()[name] = value
    return value


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
