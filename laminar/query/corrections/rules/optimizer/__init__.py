"""Keeps DataFusion's optimizer from moving, repeating or omitting work where that is wrong.

- ``guards``: keeps an expression that can fail above its filters, and a condition above a total.
- ``fallibility``: decides which expressions can fail, for ``guards``.
- ``keys``: keeps the sorts and groupings that DataFusion would wrongly omit.
- ``false_properties``: finds the columns about which DataFusion may be mistaken, for ``keys``.
- ``volatility``: evaluates random values and volatile relations only once.
"""
