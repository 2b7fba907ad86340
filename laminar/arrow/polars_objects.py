"""Refuses the Python objects of polars, which it exports to Arrow as their memory addresses."""

from __future__ import annotations

import sys
from typing import Any

from laminar.errors import SchemaError
from laminar.support.libraries import is_instance


def check_no_objects(data: Any) -> None:
    """Raise :class:`~laminar.errors.SchemaError` for polars data with ``Object`` at any depth."""
    if is_instance(data, "polars", "Series"):
        data = data.to_frame()
    if not is_instance(data, "polars", "DataFrame"):
        return
    for name, kind in zip(data.columns, data.dtypes, strict=True):
        if any(leaf.is_object() for leaf in sys.modules["polars"].datatypes.unpack_dtypes(kind)):
            raise SchemaError(
                f"column {name!r} has the polars type Object, which Arrow cannot hold: convert its "
                "values first, as with map_elements(str, return_dtype=polars.String)"
            )
