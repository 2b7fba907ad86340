"""Rewrites the queries that DataFusion would answer wrongly, or could not answer.

::

    text ──binding──▶ algebra ──rules──▶ algebra ──▶ text, which DataFusion plans
              │                   │
              └──────▶ faults ◀───┘      without a fault, the user's text is planned instead

``rewriting`` lists the rules in their order, and ``faults`` what they correct. Faults that a
setting avoids are in :data:`laminar.query.engine.SETTINGS`.
"""
