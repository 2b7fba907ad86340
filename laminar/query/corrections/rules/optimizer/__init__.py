"""Keeps DataFusion's optimizer from moving, repeating or omitting work where that is wrong.

- ``guards``: keeps an expression that can fail above the filters that protect it.
- ``fallibility``: decides which expressions can fail, for ``guards``.
- ``keys``: keeps the sorts and groupings that DataFusion would wrongly omit.
- ``false_properties``: finds the columns about which DataFusion may be mistaken, for ``keys``.
- ``offsets``: keeps the sort below an ``OFFSET``.
- ``totals``: protects aggregations without keys.
- ``volatility``: evaluates random values and volatile relations only once.
"""
