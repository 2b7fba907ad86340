"""Corrects operators without inputs, whose serialized form would give wrong rows."""

from __future__ import annotations

from dataclasses import replace

from laminar.query.plan import scans
from laminar.query.plan.building import project
from laminar.query.plan.fields import (
    ArrowType,
    Field,
    FileScanExecConf,
    GenerateSeries,
    Kind,
    PartitionedFile,
    Schema,
    Statistics,
)
from laminar.query.plan.operators import NotDistributableError, Operator
from laminar.query.plan.protobuf import Message


def corrected_leaf(leaf: Operator) -> Operator:
    """Raises :class:`NotDistributableError`."""
    if leaf.kind is Kind.PARQUET_SCAN:
        return _without_float_statistics(leaf)
    if leaf.kind is not Kind.GENERATE_SERIES:
        return leaf
    if leaf.message.message(GenerateSeries.SCHEMA).has(Schema.COLUMNS):
        return leaf
    # Serialization loses the projection of a series whose rows are only counted.
    if not leaf.message.has(GenerateSeries.INT64_ARGS):
        raise NotDistributableError("a series of times whose values are not used")
    integer = Message.of((Field.ARROW_TYPE, Message.of((ArrowType.INT64, b""))))
    message = leaf.message.replace(GenerateSeries.SCHEMA, scans.schema_of([("value", integer)]))
    return project(replace(leaf, message=message), ())


def _without_float_statistics(scan: Operator) -> Operator:
    """They omit NaN, and a column with one other value would be read as that constant."""
    types = (field.message(Field.ARROW_TYPE) for field in scans.file_fields(scan))
    floats = {
        index
        for index, kind in enumerate(types)
        if kind.has(ArrowType.FLOAT32) or kind.has(ArrowType.FLOAT64)
    }

    def stripped(owner: Message, field: int) -> Message:
        if not owner.has(field):
            return owner
        columns = enumerate(owner.message(field).repeated(Statistics.COLUMN_STATS))
        kept = (b"" if index in floats else it for index, it in columns)
        return owner.replace(field, owner.message(field).replace(Statistics.COLUMN_STATS, *kept))

    if not floats:
        return scan
    scan = scans.with_config(scan, stripped(scans.config_of(scan), FileScanExecConf.STATISTICS))
    return scans.with_each_file(scan, lambda file: stripped(file, PartitionedFile.STATISTICS))
