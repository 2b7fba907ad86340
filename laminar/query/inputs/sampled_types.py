"""Finds the columns whose types come from the first rows of their files.

Only reading the other rows confirms such a type, so no optimization may skip them.
"""

from __future__ import annotations

from collections.abc import Collection

from laminar.query.inputs.tables import Table


def has_sampled_types(table: Table, columns: Collection[str]) -> bool:
    """Whether an unread row could change the type of one of ``columns``, or add a column."""
    csv = table.spec.reading.csv
    undeclared = set() if csv.all_text else set(columns).difference(csv.types)
    for file in table.files:
        facts = table.facts[file.source]
        if file.format == "json" or not facts.sampled_units.isdisjoint(columns):
            return True
        if facts.is_sample and undeclared.difference(dict(file.constants)):
            return True
    return False
