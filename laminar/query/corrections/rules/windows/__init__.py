"""Corrections of window functions.

- ``frames``: ``RANGE`` frames for the key types that DataFusion refuses.
- ``functions``: ``lead``, ``lag`` and ``FILTER``.
- ``large``: keeps a large input out of a single task, with ``totals`` and ``ranks``.
- ``limits``: applies a ``LIMIT`` before a window.
- ``sliding``: chooses how to compute an aggregate over a sliding frame.
- ``sums``: exact sliding sums and averages of floats.
- ``moments``: sliding variances, covariances and regressions.
- ``fixed_point``: the 256-bit integers on which ``sums`` and ``moments`` rely.

:mod:`..aggregates.calls` applies ``functions`` and ``sliding`` to each call.
"""
