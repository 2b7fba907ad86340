"""Inspects the input files of a batch job, and divides them into splits for the workers to read.

Making a plan:

- ``request``: ``PlanRequest``, the planner's arguments.
- ``planning``: lists the files and opens the ones that may match the filter. Start here.
- ``input_schema``: finds the common schema of the files.
- ``splits``: groups the files' row groups into splits, and builds the ``Plan``.
- ``inputs``, ``input_cache``: plan the named inputs of a query or function, and cache the plans.
- ``output``: checks the destination against the inputs and the files that it already has.

Looking at rows:

- ``split_reader``: reads splits or samples of them, for the planner and for the workers.
- ``skew``, ``hot_partitions``: report hot keys, and spread their partitions over all workers.
- ``category_order``: finds the sort order of categorical columns.
"""
