"""What all batch jobs share, and the runtime for jobs that are stages of tasks.

Shared by SQL, ``map_partitions`` and ``laminar shuffle``:

- ``request``: the user's options, and the job specification that is built from them.
- ``planner``: lists and inspects the inputs.
- ``output``: publishes the result.
- ``function_results``: converts what a user's function returns; streams use it too.
- ``summary``: the progress snapshots and the final statistics that users get.
- ``report``: the dashboard, the saved report and ``EXPLAIN ANALYZE``.
- ``events``: the logger for losses, retries and warnings.

The task runtime, on which SQL and ``map_partitions`` run:

- ``driver``: keeps a pool of workers, and sends them tasks.
- ``scheduling``: decides which task runs where, and what runs again after a loss.
- ``worker``: runs the tasks in a worker process, whose entry point is ``__main__``.
- ``protocol``: the messages between the driver and the workers.
- ``exchange``: the layout of the shuffle between two stages.
"""
