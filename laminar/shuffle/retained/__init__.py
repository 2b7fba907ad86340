"""Retained output: a pull-based shuffle, like Spark's map outputs and block fetches.

A task writes its rows, by partition, to its own node (the *holder*) and gets a *handle*. The handle
names that immutable output and has the row count of each partition. The engine passes handles to
the tasks that read, which fetch their partitions from the holders::

      holder                                                    reader
    rows ─▶ store ────────────── handle, by the engine ───────▶ read_plan: cuts the read into
              │  blocks, in memory or spilled                      │       parts, in order
              ▼                                                    ▼
            server ◀── requests: parts of outputs ───────────── fetcher: within the budget
            (response) ── responses: blocks, as stored ─────────▶  │
                                                                   ▼
                                                                reader: checks and decodes

Handles are the only metadata. A failed attempt returns no handle, and the engine passes on one
handle if two attempts succeed. So the nodes need no coordination, and a holder keeps no state for
a reader.

Requests are idempotent, so the fetcher resends any that may be lost. A read fails only if a holder
is gone or lacks the blocks, and its error names the outputs to recompute. The row counts in the
handles prove that a read is complete. See ``docs/design/retained-output.md``.

The modules::

    service     the entry point: write, copy, merge, drop and read
    options     the arguments of a write and of a read
    handle      ``ShuffleOutput``, and the checks that handles can be read together
    origins     the set of written outputs behind a merged handle
    drops       frees outputs on other nodes

    writing     holder: begins an output, and frees it if the write fails
    row_writer  holder: partitions a task's rows into an output
    output      holder: the blocks of one output
    store       holder: all outputs, by id, shuffle name and owner
    merge       holder: merges several outputs into one
    owners      holder: decides when the outputs of an absent owner are freed
    server      holder: answers fetch requests
    response    holder: selects the blocks of a response and cuts them into frames

    parts       reader: splits a read into parts, and groups parts into requests
    read_plan   reader: tracks the parts of one read, and verifies their row counts
    read_ahead  reader: widens a read to the small partitions that will be read next
    reads       reader: the reads in progress, and the memory that they use
    fetcher     reader: sends requests, resends them, and detects lost holders
    absent_holders  reader: decides when the outputs of an absent node count as lost
    reader      reader: ``ShuffleReader``, which decodes blocks into record batches

    messages    the wire format of requests and responses
    channels    sends and receives the frames of those messages
"""
