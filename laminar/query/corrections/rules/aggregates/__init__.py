"""Corrections of aggregate functions, in ``GROUP BY`` and over windows.

- ``calls``: replaces a call whose result is wrong with an expression of other calls.
- ``percentiles``: that replacement for ``percentile_cont`` and ``median``.
- ``many_sums``: one overflow check for many sums of integer expressions.
- ``splitting``: separates the aggregates that cannot share one aggregation.
- ``distinct_values``: computes several ``DISTINCT`` aggregates in one pass.
"""
