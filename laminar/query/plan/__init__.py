"""Reads and builds DataFusion's serialized physical plans. Does no I/O.

The modules, from the bottom up:

- ``protobuf``, ``fields``: a minimal Protocol Buffers codec, and DataFusion's field numbers.
- ``operators``: the tree of operators, exchanges and reads.
- ``properties``, ``building``: inspect and construct operators.
- ``scans``, ``expressions``: inspect and construct scans and expressions.
- ``literals``, ``fallibility``: convert values and types, and tell which expressions can fail.
- ``join_types``: classifies joins by the rows that their output depends on.
- ``windows``: inspects window functions, and restores what their serialization drops.
- ``columns``: traces an output column to the input that supplies it.
"""
