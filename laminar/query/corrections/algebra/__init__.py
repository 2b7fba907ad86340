"""A query as relational algebra: the logical plan that the binder builds and the rules rewrite.

Every column is an object with its own identity, so a rule can move an expression to another
operator without changing which columns the expression refers to.

- ``expressions``: scalar expressions, columns and subqueries, and their lineage
- ``calls``: sort keys, and calls of aggregates and window functions
- ``relations``: the operators, and the functions that build and traverse plans
- ``catalog``: the tables and functions that a query can use, and the types of expressions
- ``instants``: which timestamps are a TIMESTAMPTZ although their type has no zone
- ``pruning``: removes unused columns from a plan
- ``text``: writes a plan as SQL, for DataFusion to plan and run
"""
