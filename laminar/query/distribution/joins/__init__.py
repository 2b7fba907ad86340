"""Chooses the order and the strategy of joins while the query runs.

- ``graph``: takes adjacent inner joins apart into inputs, keys and conditions.
- ``order``: joins those inputs again, smallest result first.
- ``outer_joins``: turns an outer join into an inner one where a later join allows it.
- ``comparisons``: finds the bounds that inequalities imply, and warns of many pairs.
- ``costs``: decides which sides to broadcast, and which runtime filters pay off.
- ``planner``: runs one side of each join first, and adapts the join to what it has measured.
"""
