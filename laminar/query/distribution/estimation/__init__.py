"""Estimates the sizes of plans that have not run. An estimate decides cost, never the result.

- ``model``: the estimate of a relation, and of a join between two.
- ``conditions``: the fraction of the rows that a condition keeps.
- ``plans``: applies both to a plan, from the statistics of tables and of finished stages.
"""
