"""Corrects the series whose serialized form would give wrong rows."""

from __future__ import annotations

from dataclasses import replace

from laminar.query.plan import scans
from laminar.query.plan.building import project
from laminar.query.plan.fields import ArrowType, Field, GenerateSeries, Kind, Schema
from laminar.query.plan.operators import NotDistributableError, Operator
from laminar.query.plan.protobuf import Message


def corrected_leaf(leaf: Operator) -> Operator:
    """Correct a series whose rows are only counted, and whose projection serialization loses.

    Other leaves stay as they are, and a series of times raises :class:`NotDistributableError`::

        GenerateSeries(no columns)   ->   Projection(no columns)
                                            GenerateSeries(value)
    """
    if leaf.kind is not Kind.GENERATE_SERIES:
        return leaf
    if leaf.message.message(GenerateSeries.SCHEMA).has(Schema.COLUMNS):
        return leaf
    if not leaf.message.has(GenerateSeries.INT64_ARGS):
        raise NotDistributableError("a series of times whose values are not used")
    int64_field = Message.of((Field.ARROW_TYPE, Message.of((ArrowType.INT64, b""))))
    schema = scans.schema_of([("value", int64_field)])
    message = leaf.message.replace(GenerateSeries.SCHEMA, schema)
    return project(replace(leaf, message=message), ())
