"""``Exchange``: streams rows between all nodes, and aligns their barriers.

``output`` splits and sends batches, and ``input`` turns received frames into events with
:mod:`laminar.shuffle.aligner`. The other modules handle slow, missing and restarted peers.
"""
