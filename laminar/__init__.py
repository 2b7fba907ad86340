"""Laminar: a shuffle fabric for Arrow record batches.

Batches travel between the nodes of a dataflow job in order, with bounded memory and in-band
checkpoint barriers. Start with ``ShuffleSender`` and ``ShuffleReceiver`` (point to point),
``Exchange`` (all to all), ``Node`` (both, with discovery) or :func:`run_shuffle` (files).

Package layout; each layer imports only from the layers below it::

    laminar.testing       contract suites and fakes; imports all, imported by none
    laminar.cli           the command line
    laminar.ibis          the backend of ``ibis.laminar.connect``
    laminar.context       ``Context``, ``sql``, ``map_partitions`` and ``map_batches``
    laminar.query         ``laminar sql``: DataFusion's plans, run in stages across workers
    laminar.compute       a function on each partition or batch, run in stages
    laminar.flow          exactly-once streaming jobs: sources, keyed state, windows, sinks
    laminar.repartition   the pipelined job behind ``laminar shuffle``
    laminar.batch         what batch jobs share; the scheduler, driver and worker for tasks
    laminar.sharding      several processes behind the address of one node
    laminar.hosting       worker launchers: local, Ray, Dask and Kubernetes
    laminar.blocking      the synchronous API, with the event loop in a background thread
    laminar.checkpoint    exactly-once jobs: checkpoints, recovery, the decision log
    laminar.io            files and tables, in and out, for both kinds of job
    laminar.state         keyed state: columns, index, snapshots
    laminar.node          one member of a cluster: wires discovery and data plane together
    laminar.admin         the admin HTTP server: health, members, metrics
    laminar.metadata      the linearizable metadata store
    laminar.bus           small control messages between nodes, at most once
    laminar.consensus     Raft: log replication and leader election
    laminar.shuffle       the data plane: sender and receiver, and three ways to move rows:
                          exchange, partitioned, and retained on a node or stored
    laminar.arrow         the Arrow codec, compression, and partition buffers that spill
    laminar.partition     hash contract, placement, partitioners
    laminar.cluster       discovery: the KV protocol, in memory and on etcd; gossip
    laminar.wire          frames, control codec, handshake, authentication, keepalive, acceptor
    laminar.storage       write-once objects, in a folder or a bucket; a crash-safe append log
                          and superblock
    laminar.security      shared keys and datagram encryption
    laminar.net           streams, datagrams, TLS; the only place that touches a socket
    laminar.config        limits and settings, each with its unit in its name
    laminar.model         core value types: NodeId, Epoch, CheckpointBarrier, ...
    laminar.errors        the exception hierarchy
    laminar.support       small utilities: backoff, redaction, durable renames, ...

The names in ``__init__.pyi`` load lazily, which keeps ``import laminar`` fast.
"""

from laminar.support.lazy_exports import export_lazily

__version__ = "0.8.0"

__getattr__ = export_lazily(globals())
