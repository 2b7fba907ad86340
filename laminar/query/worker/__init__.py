"""The code that runs the tasks of a query on a worker.

- ``tasks`` is the entry point: it executes one partition of a stage's plan.
- ``feeds`` and ``downloads`` first put the task's input in local files, which DataFusion scans.
- ``emission`` then shuffles or writes the rows, with the help of ``bloom`` (join filters),
  ``ranges`` (range partitioning) and ``digest`` (a checksum of the output).
- ``top_rows`` drops rows before that, if their rank is too high.
- ``key_values`` summarizes the keys of the output for the driver.
- ``loaded_plans`` lets tasks share a plan and its broadcast hash tables.
- ``single_task`` runs a query, or a shared query, that cannot be distributed.
- ``freed_memory`` makes DataFusion's allocator release memory.
"""
