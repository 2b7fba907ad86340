"""Turns DataFusion's physical plan into the stages of a distributed query. Does no I/O.

The steps, in the order in which a query takes them:

- ``demands``: finds the filters and the limit above each scan, for pruning files.
- ``cutting``: puts an exchange wherever rows move between partitions. On the way,
  ``aggregations`` adds partial aggregations.
- ``windows``: ranks in ranges, and cuts the top rows of each group before their exchange.
- ``in_place``: finds the exchanges whose rows or input files are already partitioned by their key.
- ``stages``: turns exchanges into stages while the query runs. ``joins`` chooses their order and
  strategy, and ``filters`` narrows later scans, both with the sizes from ``estimation``.
  ``stage_outputs`` finds exchanges that repeat. ``steps`` has the types that these modules share.
"""
