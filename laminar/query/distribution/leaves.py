"""Corrects the series whose serialized form would give wrong rows."""

from __future__ import annotations

from dataclasses import replace

from laminar.query.plan import scans
from laminar.query.plan.building import project
from laminar.query.plan.fields import ArrowType, Field, GenerateSeries, Kind, Schema
from laminar.query.plan.operators import NotDistributableError, Operator
from laminar.query.plan.protobuf import Message


def corrected_leaf(leaf: Operator) -> Operator:
    """Return a correct form of an operator without inputs.

    Raises :class:`NotDistributableError` if there is none.
    """
    if leaf.kind is Kind.GENERATE_SERIES:
        return _restore_empty_projection(leaf)
    return leaf


def _restore_empty_projection(series: Operator) -> Operator:
    """Correct a series whose rows are only counted, and whose projection serialization loses.

    ::

        GenerateSeries(no columns)   ->   Projection(no columns)
                                            GenerateSeries(value)
    """
    if series.message.message(GenerateSeries.SCHEMA).has(Schema.COLUMNS):
        return series
    if not series.message.has(GenerateSeries.INT64_ARGS):
        raise NotDistributableError("a series of times whose values are not used")
    int64_field = Message.of((Field.ARROW_TYPE, Message.of((ArrowType.INT64, b""))))
    schema = scans.schema_of([("value", int64_field)])
    message = series.message.replace(GenerateSeries.SCHEMA, schema)
    return project(replace(series, message=message), ())
