"""Corrects operators without inputs, whose serialized form would give wrong rows."""

from __future__ import annotations

from dataclasses import replace

from laminar.query.plan.operators import Kind, NotDistributableError, Operator, project
from laminar.query.plan.protobuf import Message


def corrected_leaf(leaf: Operator) -> Operator:
    """Raises :class:`NotDistributableError`."""
    if leaf.kind is Kind.PARQUET_SCAN:
        return _without_float_statistics(leaf)
    if leaf.kind is not Kind.GENERATE_SERIES or leaf.message.message(1).has(1):
        return leaf
    # Serialization loses the projection of a series whose rows are only counted.
    if not leaf.message.has(4):
        raise NotDistributableError("a series of times whose values are not used")
    schema = Message.of((1, Message.of((1, "value"), (2, Message.of((10, b""))))))
    return project(replace(leaf, message=leaf.message.replace(1, schema)), ())


def _without_float_statistics(scan: Operator) -> Operator:
    """They omit NaN, and a column with one other value would be read as that constant."""
    config = scan.message.message(1)
    types = (field.message(2) for field in config.message(2).messages(1))
    floats = {index for index, kind in enumerate(types) if kind.has(12) or kind.has(13)}

    def stripped(owner: Message) -> Message:
        columns = enumerate(owner.message(6).repeated(3))
        kept = owner.message(6).replace(3, *(b"" if n in floats else it for n, it in columns))
        return owner.replace(6, kept) if owner.has(6) else owner

    if not floats:
        return scan
    groups = (group.replace(1, *map(stripped, group.messages(1))) for group in config.messages(1))
    return replace(scan, message=scan.message.replace(1, stripped(config).replace(1, *groups)))
