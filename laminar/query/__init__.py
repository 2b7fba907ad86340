"""``laminar.sql``: DataFusion plans and executes a query, and Laminar runs it as stages of tasks.

``planning`` has DataFusion plan the query, after its ``corrections``. ``plan`` cuts that plan into
stages, ``tasks`` divides each by the sizes of its inputs, and ``program`` gives them to the runtime
in :mod:`laminar.batch`. ``worker`` runs a task.
"""
