"""Turns DataFusion's physical plan into the stages of a distributed query. Does no I/O.

The steps, in the order in which a query takes them:

- ``demands``: finds the filters and the limit above each scan, for pruning files.
- ``cutting``: puts an exchange wherever rows move between partitions. On the way, ``leaves``
  corrects scans and series, and ``estimates`` picks the side of a join that runs first.
- ``windows``: ranks in ranges, and cuts the top rows of each group before their exchange.
- ``in_place``: marks the exchanges whose input files are already partitioned by their key.
- ``stages``: turns exchanges into stages while the query runs. ``join_costs`` decides on
  broadcasts, ``key_filters`` adds runtime filters, and ``stage_outputs`` tracks which outputs are
  reused or released.
"""
