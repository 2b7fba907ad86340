"""Turns subqueries into ordinary joins.

- ``lowering``: replaces ``EXISTS``, ``IN``, ``ANY`` and scalar subqueries with lateral joins.
- ``decorrelation``: replaces a lateral join with a join of two independent relations.
"""
