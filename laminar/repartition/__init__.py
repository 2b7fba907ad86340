"""The jobs that repartition files by key: ``laminar shuffle`` and ``map_partitions``.

``run_shuffle`` is the API of the pipelined shuffle. ``coordinator`` assigns splits with the pure
``scheduler``, and ``worker`` moves the rows; ``protocol`` has their messages. ``compute`` runs a
function on each partition, as stages of tasks, and ``map_sql`` is the query of ``laminar map``.
The request, the input planner and the task runtime are in :mod:`laminar.batch`.
"""
