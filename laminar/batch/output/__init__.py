"""The driver's handling of the files that a job's last stage writes.

- ``publisher``: picks the files of the winning attempts, and commits them to the output.
- ``results``: describes a task's files, and streams a result back to the caller.
- ``resume_checks``: checks that an interrupted run had the same options and inputs.
"""
