"""Each rule replaces an expression or an operator with one that DataFusion gets right.

- ``scalars``: single functions and operators, such as casts, arithmetic and patterns.
- ``times``: dates, timestamps, durations and time zones.
- ``equality``: comparisons and keys of floats, intervals and nulls.
- ``aggregates``: aggregate calls, and aggregates that cannot share an aggregation.
- ``windows``: window frames, and exact aggregates over sliding frames.
- ``subqueries``: turns subqueries into joins.
- ``optimizer``: keeps DataFusion's optimizer from moving, repeating or omitting the wrong work.
- ``isolation``: separates the constructs that need a single task from the rest of the query.
- ``sharing``: lowers the cost of a relation that is read several times.
- ``conditions``: finds the conditions that apply to a relation from above.
- ``sizes``: estimates which relations are too large for one task.
- ``barriers``: the expressions and operators with which rules hide facts from the optimizer.

A rule sees types but no data. It adds a ``Fault`` to ``catalog.faults`` whenever DataFusion could
be wrong without it. To add a rule, list it in :mod:`..rewriting`, and add a query that shows the
fault to ``tests/query/datafusion_faults.toml``; ``make docs`` publishes it.

The docstrings show simplified SQL. In them, ``unsimplified``, ``unknown``, ``behind_join``,
``behind_fence`` and ``fail_if`` stand for the SQL that these functions of ``barriers`` generate,
and ``canonical`` for that of ``equality.canonical``.
"""
