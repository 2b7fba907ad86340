"""Reports on a job: its progress, its bottleneck, the dashboard and ``EXPLAIN ANALYZE``.

Recording, as attempts start and end:

- ``progress``: collects everything that goes into a ``Snapshot``.
- ``stage_record``: the statistics of one stage.
- ``timeline``: all attempts over time, in bounded space.

Presenting the snapshots:

- ``monitor``: follows one call of the user, and saves its report.
- ``activity``: converts a snapshot into the dashboard's model.
- ``diagnosis``: names the bottleneck in one sentence.
- ``analysis``: formats the dashboard's model as the text of ``EXPLAIN ANALYZE``.
- ``server``: serves the dashboard over HTTP.
"""
