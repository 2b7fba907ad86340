"""Corrections of window functions.

- ``functions``: ``lead``, ``lag``, ``FILTER``, and ``RANGE`` frames that DataFusion refuses.
- ``large``: keeps a large input out of a single task, with joins and with ``ranks``.
- ``limits``: applies a ``LIMIT`` before a window.
- ``sliding``: chooses how to compute an aggregate over a sliding frame.
- ``moments``: sliding variances, covariances and regressions.
- ``fixed_point``: exact sliding sums and averages of floats, in 256-bit integers.

:mod:`..aggregates.calls` applies ``functions`` and ``sliding`` to each call.
"""
