"""Retained output: a task's rows stay with its node, by partition, and any node fetches them later.

The engine passes *handles* from the tasks that write to the tasks that read. A handle names one
immutable output on one holder and has the rows of each partition. That is all the metadata there
is: an attempt that fails returns no handle, and of two attempts the engine passes on one. So nodes
agree on nothing, and the holder keeps no state for a reader::

      holder                                                    reader
    rows ─▶ store ────────────── handle, by the engine ───────▶ read_plan: cuts the read into
              │  blocks, in memory or spilled                      │       parts, in order
              ▼                                                    ▼
            server ◀── requests: parts of outputs ───────────── fetcher: within the budget
            (response) ── responses: blocks, as stored ─────────▶  │
                                                                   ▼
                                                                reader: checks and decodes

A request can be repeated, so after any doubt the fetcher asks again. It gives up only if the holder
is gone or does not have the blocks, and then names the handles to recompute. The handle's row
counts prove that a read is complete. See ``docs/design/retained-output.md``.
"""
