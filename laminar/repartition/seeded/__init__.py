"""The random shuffle, ``laminar shuffle --seed``.

The rows are numbered (``numbering``), and a permutation gives each number a position in the
output. A shard is a range of positions, and is divided into buckets that fit in memory
(``partitioner``). A worker collects its buckets (``buckets``), and writes them in order (``sink``).
"""
