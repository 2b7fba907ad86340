"""The input tables of a query: which files and row groups it needs, and how DataFusion reads them.

- ``choosing``: lists the inputs, and chooses the files to open.
- ``pruning``: skips files and row groups by their statistics and partition values.
- ``row_groups``: applies ``pruning`` to the scans of a plan, also while the query runs.
- ``profiles``: estimates the rows and the columns of a table, and tells which types are sampled.
- ``predicates``: rewrites a condition on rows into a condition on statistics, for ``pruning``.
- ``tables``: describes an input, and registers it with DataFusion.
- ``store``: names and writes the files that DataFusion scans.
- ``plain_parquet``: decides whether DataFusion's own Parquet scan can read a table.
- ``plain_files``: shows the files of such a table to DataFusion, without their statistics.
"""
