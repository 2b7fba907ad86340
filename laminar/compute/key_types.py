"""Key types of several inputs: equal keys must hash equally, or they would never meet."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from typing import Any, Final

import numpy as np
import pyarrow as pa
import pyarrow.types as pat

from laminar.errors import UnsupportedKeyError
from laminar.io.nested import decoded_type
from laminar.partition.buckets import DECIMAL_DIGITS_MAX
from laminar.partition.fingerprint import keys_colocate

_EXACT_IN_FLOAT64_BITS: Final = 53


def aligned(
    schemas: Mapping[str, pa.Schema], keys: Mapping[str, Sequence[str]], empty: Collection[str] = ()
) -> dict[str, pa.Schema]:
    """The schemas, with key columns that hash differently widened to a common type.

    Keys of the null type, and those of the ``empty`` inputs, take the type of the others.
    Raises :class:`~laminar.errors.UnsupportedKeyError` if no type holds all values exactly.
    """
    result = dict(schemas)
    for columns in zip(*keys.values(), strict=True):
        fields = {name: schemas[name].field(key) for name, key in zip(keys, columns, strict=True)}
        typed = [name for name in fields if not pat.is_null(fields[name].type)]
        typed = [name for name in typed if name not in empty] or typed[:1]
        kinds = [decoded_type(fields[name].type) for name in typed] or [pa.null()]
        alike = keys_colocate(kinds)
        common = kinds[0] if alike else _common(kinds)
        if common is None:
            found = ", ".join(f"{name}.{key.name} is {key.type}" for name, key in fields.items())
            raise UnsupportedKeyError(
                f"the keys have no common type that holds all values exactly ({found}): "
                "cast them to one type first"
            )
        for name, field in fields.items():
            if not (alike and name in typed):
                index = result[name].get_field_index(field.name)
                result[name] = result[name].set(index, field.with_type(common))
    return result


def _common(kinds: Sequence[Any]) -> Any:
    integers = [kind for kind in kinds if pat.is_integer(kind)]
    others = [kind for kind in kinds if kind not in integers]
    if others and all(map(pat.is_floating, others)):
        exact = all(kind.bit_width <= _EXACT_IN_FLOAT64_BITS for kind in integers)
        return pa.float64() if exact else None
    if all(map(pat.is_decimal, others)):
        scale = max([0, *(kind.scale for kind in others)])
        digits = [kind.precision - kind.scale for kind in others]
        digits += [len(str(np.iinfo(str(kind)).max)) for kind in integers]
        if max(digits) + scale <= DECIMAL_DIGITS_MAX:
            return pa.decimal128(max(digits) + scale, scale)
    return None
