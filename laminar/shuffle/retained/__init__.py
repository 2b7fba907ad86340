"""Retained output: a pull-based shuffle, like Spark's map outputs and block fetches.

A task writes its rows, by partition, to its own node (the *holder*) and gets a *handle*. The handle
names that immutable output and has the row count of each partition. The engine passes handles to
the tasks that read, which fetch their partitions from the holders::

      holder                                                    reader
    rows ─▶ store ────────────── handle, by the engine ───────▶ read: cuts the rows into
              │  sorted in memory, or spilled                      │  parts, in order
              ▼                                                    ▼
            server ◀── request: pieces of outputs ───────────── fetcher: within the budget
            (response) ── response: blocks ─────────────────────▶  │
                        on the reader's connection                 ▼
                                                                decoder: checks and decodes

Handles are the only metadata. A failed attempt returns no handle, and the engine passes on one
handle if two attempts succeed. So the nodes need no coordination, and a read needs no state on
a holder.

A read fails only if a holder is gone or lacks the blocks, and its error names the outputs to
recompute. The row counts in the handles prove that a read is complete.
:mod:`laminar.shuffle.fetch` has the connections. See ``docs/design/retained-output.md``.

The modules::

    service       the entry point: write, copy, merge, drop and read
    options       the arguments of a write
    handle        ``ShuffleOutput``
    origins       the set of written outputs behind a merged handle
    drops         frees outputs on other nodes

    writing       holder: begins an output, and frees it if the write fails
    row_writer    holder: partitions a task's rows into an output
    output        holder: the blocks of one output
    store         holder: all outputs, by id, shuffle name and owner
    merge         holder: merges several outputs into one
    owners        holder: decides when the outputs of an absent owner are freed
    server        holder: answers fetch requests
    response      holder: encodes the frames of a response

    read_options  reader: the arguments of a read, and the checks of its handles
    parts         reader: splits a read into parts, and groups parts into requests
    read          reader: the state of one read
    open_reads    reader: all reads, and the holders that are dead or in doubt
    read_ahead    reader: requests the small partitions that will be read next
    broadcasts    reader: the rows that several tasks share
    fetch         reader: the call that fetches parts from a holder
    fetcher       reader: gets the parts of all reads from their sources
    decoder       reader: decodes blocks into record batches
    losses        reader: the errors that name lost outputs
    reader        reader: ``ShuffleReader``, which drives a read from a task
"""
