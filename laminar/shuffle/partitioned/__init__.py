"""``node.shuffle``: a bounded shuffle over an exchange, into partitions that can spill.

Retained output partitions its rows with the same ``routing`` and ``collector``.
"""
