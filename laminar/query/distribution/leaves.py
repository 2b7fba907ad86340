"""Corrects the Parquet scans and series whose serialized form would give wrong rows."""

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
    """Return a correct form of an operator without inputs.

    Raises :class:`NotDistributableError` if there is none.
    """
    if leaf.kind is Kind.PARQUET_SCAN:
        return _drop_float_statistics(leaf)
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


def _drop_float_statistics(scan: Operator) -> Operator:
    """Remove the statistics of float columns from a scan and from each of its files.

    Parquet statistics omit NaN. The values 2.0 and NaN thus have an equal minimum and maximum, and
    DataFusion would read both as the constant 2.0.
    """
    float_positions = set()
    for position, field in enumerate(scans.file_fields(scan)):
        arrow_type = field.message(Field.ARROW_TYPE)
        if arrow_type.has(ArrowType.FLOAT32) or arrow_type.has(ArrowType.FLOAT64):
            float_positions.add(position)
    if not float_positions:
        return scan

    def clear_file(file: Message) -> Message:
        return _clear_statistics(file, PartitionedFile.STATISTICS, float_positions)

    config = _clear_statistics(scans.config_of(scan), FileScanExecConf.STATISTICS, float_positions)
    return scans.map_files(scans.with_config(scan, config), clear_file)


def _clear_statistics(parent: Message, field: int, positions: set[int]) -> Message:
    """Mark the columns at ``positions`` as unknown in a ``Statistics`` field of ``parent``."""
    if not parent.has(field):
        return parent
    statistics = parent.message(field)
    columns = statistics.repeated(Statistics.COLUMN_STATS)
    for position in positions:
        if position < len(columns):
            columns[position] = b""
    return parent.replace(field, statistics.replace(Statistics.COLUMN_STATS, *columns))
