"""Stored output: retained output whose blocks are in a folder or a bucket instead of on a node.

Invariant: once a write has returned, its handle gives the same rows in the same order in any
process that can reach the store, until the output is dropped.

A writer appends its blocks to *objects* that have its own, unique names. The handle has the
position and the checksum of each block, so a reader needs no listing and no index object::

    partitions  | 0 |1|2|3|      4      |  5  |  6  |
    blocks      | a |  b  |  c   |  d   |  e  |  f  |
    objects     |           0           |     1     |     cut between partitions

A killed or repeated write leaves only objects that no handle names. Partitioning, blocks, handles
and the plan of a read are those of :mod:`laminar.shuffle.retained`. See
``docs/design/stored-output.md``.

The modules::

    index       the part of a handle that says where the blocks are
    client      the names of objects, and the requests that write, read and delete them
    upload      writer: compresses and encrypts blocks, and appends them to objects
    output      writer: decides when the rows in memory are uploaded
    download    reader: fetches the blocks of one part of a read
"""
