"""The binder: translates the parser's syntax tree to the algebra, and resolves names as SQL does.

Where DataFusion would read the user's text differently, the binder adds a ``Fault`` to the catalog,
so that the bound query runs instead. The function that does so shows the SQL before and after;
"after" is simplified, since the real text has a CTE for each operator.

Binding can fail in two ways. ``QueryError`` refuses the query, and says what to write instead.
``UncheckedError`` means that the query is invalid or has a construct that the algebra lacks;
:mod:`laminar.query.compiling` then refuses it, with DataFusion's own error if there is one.

The syntax tree:

- ``syntax``: parses SQL, and reads the tree
- ``respelling``: rewrites the syntax that only DataFusion's newer parser accepts
- ``fields``: refuses the clauses that are parsed but would be ignored
- ``macros``: expands the functions that DataFusion lacks

Names:

- ``scopes``: resolves the names of columns, aliases, views and CTEs

Queries, from the outside in:

- ``queries``: the entry point; views, CTEs, set operations, ``VALUES`` and ``LIMIT``
- ``selects``: one ``SELECT``, with ``DISTINCT`` and ``ORDER BY``
- ``sources``: ``FROM`` and joins
- ``select_list``: the items after ``SELECT``, including ``*``
- ``grouping``: ``GROUP BY`` and grouping sets
- ``orders``: a final pass that preserves the ``ORDER BY`` of inner queries

Expressions:

- ``scalars``: names, literals, operators, casts and subqueries
- ``conversions``: the conversions that DataFusion lacks, and the types of timestamps
- ``functions``: function calls
- ``calls``: the clauses of aggregates and window functions
"""
