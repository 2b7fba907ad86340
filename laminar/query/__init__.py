"""``laminar.sql``: DataFusion plans and executes a query, and Laminar runs it as stages of tasks.

Before any worker starts, the driver plans the query:

- ``planning`` turns a ``job.SqlJob`` into a ``job.QueryPlan``, using the rest of this list.
- ``inputs`` chooses the files to read, and registers them as tables.
- ``compiling`` has DataFusion plan the user's text, or its rewrite by ``corrections``.
- ``positions`` and ``remedies`` add a location and advice to the error for an invalid query.
- ``plan`` represents DataFusion's physical plan, and ``distribution`` cuts it into stages.
- ``single_parts`` gives a shared query that cannot be distributed a stage with one task.
- ``stored_partitions`` omits the shuffle of an input that is already partitioned by the key.

Then the query runs on :mod:`laminar.batch`:

- ``program`` submits each stage once the sizes of its inputs are known.
- ``observations`` collects the values of join keys, by which later scans are pruned.
- ``tasks`` divides a stage by those sizes, and ``stage_builder`` describes it to the scheduler.
- ``worker`` runs a task.

Both sides use ``engine`` (DataFusion's session), ``engine_errors`` (the translation of its errors),
``encodings`` (plain types only), ``memory`` (the budget of a worker) and ``script`` (SQL text and
parameters). ``statements``, ``views`` and ``table_names`` handle the other statements of a
:class:`laminar.Context`, such as ``CREATE VIEW``.
"""

from laminar.batch.worker.without_pandas import WITHOUT_PANDAS

WORKER_MODULES = (WITHOUT_PANDAS, "datafusion", "laminar.query.worker.tasks")
"""What a worker imports before it takes the tasks of a query."""
