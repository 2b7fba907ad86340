"""Checks the output of a batch job before the job writes to it.

- ``overlap``: the output must not contain an input, nor be inside one.
- ``appending``: new files must match the existing ones.
- ``replacing``: a job should have read the rows that it replaces.
- ``result_layout``: the output must be able to store a computed result.
- ``spark_table``: the types and the ``CREATE TABLE`` statement for Spark.
"""
