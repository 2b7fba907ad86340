"""Rewrites the queries that DataFusion would answer wrongly, or could not answer.

::

    text ──binding──▶ algebra ──rules──▶ algebra ──▶ text, which DataFusion plans
              │                   │
              └──────▶ faults ◀───┘      without a fault, the user's text is planned instead

- ``rewriting``: the entry point, which runs these steps and lists the rules in their order.
- ``binding``: parses the text and resolves its names.
- ``algebra``: the tree of operators and expressions, its types, and its conversion to SQL.
- ``rules``: the corrections, each with an example of the wrong result that it prevents.
- ``struct_fields``: the fields of stored structs that the rewritten query reads.
- ``faults``: the categories of DataFusion's faults, as ``--explain`` reports them.

Faults that a setting avoids are in :data:`laminar.query.engine.SETTINGS`.
"""
