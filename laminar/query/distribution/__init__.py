"""Turns DataFusion's physical plan into the stages of a distributed query. Does no I/O.

The steps, in the order in which a query takes them:

- ``demands``: finds the filters and the limit above each scan, for pruning files.
- ``cutting``: puts an exchange wherever rows move between partitions. On the way, ``leaves``
  corrects scans and series, and ``aggregations`` adds partial aggregations.
- ``windows``: ranks in ranges, and cuts the top rows of each group before their exchange.
  ``inlining`` then runs such ranks in the stage of their only reader.
- ``in_place``: marks the exchanges whose input files are already partitioned by their key.
- ``stages``: turns exchanges into stages while the query runs. ``joins`` chooses their order and
  strategy, and ``filters`` narrows later scans, both with the sizes from ``estimation``.
  ``partitioning`` finds exchanges that move no row, and ``stage_outputs`` those that repeat.
  ``steps`` has the types that these modules share.
"""
