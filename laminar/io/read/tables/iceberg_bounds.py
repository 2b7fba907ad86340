"""Bounds on columns, from the statistics of Iceberg files and manifests. No I/O."""

from __future__ import annotations

import struct
from collections.abc import Iterator
from typing import Any, Final

import numpy as np
import pyarrow as pa
from pyiceberg.conversions import from_bytes
from pyiceberg.transforms import IdentityTransform, TruncateTransform
from pyiceberg.types import IntegerType

from laminar.io.read.where.bounds import after_prefix

_PERIODS: Final[dict[str, Any]] = {"year": "Y", "month": "M", "day": "D", "hour": "h"}


def decoded_bound(raw: bytes | None, iceberg_type: Any, kind: pa.DataType) -> Any:
    """None if the bound is missing, or is from before a date became a timestamp."""
    if raw is None or (pa.types.is_timestamp(kind) and len(raw) != 8):
        return None
    try:
        return pa.scalar(from_bytes(iceberg_type, raw), kind)
    except (ValueError, OverflowError, struct.error):
        return None


def summary_range(manifest: Any, spec: Any, column: Any, kind: Any) -> tuple[Any, Any, bool]:
    """What the partition summaries of a manifest say of a column; see ``sources.Ranges``."""
    for field, summary in _summaries(manifest, spec):
        if field.source_id == column.field_id:
            low, high = _source_bounds(field.transform, summary, column.field_type, kind)
            if low is not None:
                return low, high, bool(summary.contains_null)
    return None, None, True


def may_apply(deletes: Any, data: Any, spec: Any, schema: Any) -> bool:
    """Whether a manifest of deletes, of the partition ``spec``, may apply to one of data."""
    if deletes.partition_spec_id != data.partition_spec_id:
        return True
    types = {column.field_id: column.field_type for column in schema.fields}
    pairs = zip(_summaries(deletes, spec), _summaries(data, spec), strict=False)
    for (field, ours), (_, theirs) in pairs:
        raw = ours.lower_bound, ours.upper_bound, theirs.lower_bound, theirs.upper_bound
        may_share_others = (ours.contains_null and theirs.contains_null) or ours.contains_nan
        if None in raw or may_share_others or field.source_id not in types:
            continue
        kind = field.transform.result_type(types[field.source_id])
        if str(kind) in ("int", "long", "date", "string"):
            bounds: list[Any] = [from_bytes(kind, bound) for bound in raw]
            if bounds[1] < bounds[2] or bounds[3] < bounds[0]:
                return False
    return True


def _summaries(manifest: Any, spec: Any) -> Iterator[tuple[Any, Any]]:
    if len(manifest.partitions or ()) == len(spec.fields):
        yield from zip(spec.fields, manifest.partitions or (), strict=True)


def _source_bounds(transform: Any, summary: Any, iceberg_type: Any, kind: Any) -> tuple[Any, Any]:
    """Invert a partition transform. A bucket number says nothing of the order of values."""
    raw = summary.lower_bound, summary.upper_bound
    if None in raw:
        return None, None
    if str(transform) in _PERIODS:
        first, last = (from_bytes(IntegerType(), bound) for bound in raw)
        return _period_bounds(_PERIODS[str(transform)], first, last, kind)
    if not isinstance(transform, IdentityTransform | TruncateTransform):
        return None, None
    low, high = (decoded_bound(bound, iceberg_type, kind) for bound in raw)
    if isinstance(transform, IdentityTransform):
        return low, high
    if high is not None and pa.types.is_integer(kind):
        greatest = high.as_py() + transform.width - 1
        if greatest >= 1 << (kind.bit_width - 1):  # the least values wrap around to here
            return None, None
        return low, pa.scalar(greatest, kind)
    if high is not None and kind == pa.string():
        after = after_prefix(high.as_py())
        return low, None if after is None else pa.scalar(after)
    return None, None


def _period_bounds(period: Any, first: Any, last: Any, kind: Any) -> tuple[Any, Any]:
    """The start of the ``first`` period since 1970, and the end of the ``last``."""
    unit = kind.unit if pa.types.is_timestamp(kind) else "D"
    if first <= 0:  # early writers rounded the periods before 1970 up
        first -= 1
    periods = np.array([first, last + 1], f"datetime64[{period}]")
    ticks = periods.astype(f"datetime64[{unit}]")
    if (ticks.astype(periods.dtype) != periods).any():  # beyond the range of the type
        return None, None
    start, stop = ticks.astype(np.int64).tolist()
    return pa.scalar(start, kind), pa.scalar(stop - 1, kind)
