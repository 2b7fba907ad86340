"""Fits a result's column to the Hugging Face feature of the input's column. Pure.

``datasets`` ignores a feature unless the column has exactly the feature's Arrow type, and pandas,
polars and Python values all return other types than they were given.

Invariant: no value changes, and the conversion cannot fail. So a column gets the input's layout
back, but a feature takes on the wider numbers and the list lengths of the column.
"""

from __future__ import annotations

from typing import Any, NamedTuple

import pyarrow as pa
import pyarrow.types as pat

from laminar.io.nested import Field, children, is_bytes, is_list, is_text, map_children, storage


class Described(NamedTuple):
    """A field, and the feature that has its type."""

    field: Field
    feature: Any


def fitted(given: Described, found: Field, stored: Field | None) -> Described:
    """How to store a result's column ``found``; without a feature if it has other values.

    ``stored`` is the column in the files that the job appends to, whose layout it must keep.
    """
    if given.feature is None:
        return Described(found, None)
    field = _restored(given.field if stored is None else stored, found)
    before, after = given.field.type, field.type
    is_replaced = not children(storage(before)) and not have_same_values(before, after)
    return Described(field, None if is_replaced else _adapted(given.feature, before, after))


def _restored(given: Field, found: Field, *, is_in_struct: bool = False) -> Field:
    """``found`` in the layout of ``given``, wherever they have the same values.

    No field depends on its siblings, so results whose types had agreed still do.
    """
    before, after = storage(given.type), storage(found.type)
    if pat.is_dictionary(given.type) or found.type != after:
        return found  # an encoding or an extension type
    kind: Any = after
    # An image has either bytes or a path, so no result may ever show the type of the other.
    if _are_both_strings(before, before if is_in_struct and pat.is_null(after) else after):
        kind = before
    elif children(before) and _have_same_children(before, after):
        inner, is_struct = children(after), pat.is_struct(after)
        kind = map_children(
            before, lambda name, child: _restored(child, inner[name], is_in_struct=is_struct)
        )
        if pat.is_fixed_size_list(before) or pat.is_fixed_size_list(after):
            kind = pa.list_(kind.value_field, getattr(after, "list_size", -1))
    if kind != before:
        return found.with_type(kind)
    # The metadata may name an extension type that this process does not know.
    field = found.with_type(given.type)
    metadata: Any = {**(given.metadata or {}), **(found.metadata or {})}
    return field.with_metadata(metadata) if metadata else field


def _are_both_strings(before: Any, after: Any) -> bool:
    return (is_text(before) and is_text(after)) or (is_bytes(before) and is_bytes(after))


def _is_widened(before: Any, after: Any) -> bool:
    """Whether ``after`` is the type that Python's numbers get."""
    if pat.is_integer(before):
        return bool(after == pa.int64())
    return pat.is_floating(before) and after == pa.float64()


def _have_same_children(before: Any, after: Any) -> bool:
    is_same_kind = before.id == after.id or (is_list(before) and is_list(after))
    names = children(before).keys()
    is_unique = not pat.is_struct(after) or after.num_fields == before.num_fields == len(names)
    return is_same_kind and is_unique and names == children(after).keys()


def _adapted(feature: Any, before: Any, after: Any) -> Any:
    """The feature for the type ``after``; None if it allows only the type ``before``."""
    if have_same_values(before, after):
        return feature
    if isinstance(feature, list) and len(feature) == 1:  # before datasets 4
        listed = _adapted({"feature": feature[0], "_type": "List"}, before, after)
        return listed if listed is None or "length" in listed else [listed["feature"]]
    if not isinstance(feature, dict):
        return None
    name, item = feature.get("_type"), feature.get("feature")
    if name == "Value" and _is_widened(before, after):
        return feature | {"dtype": "float64" if after == pa.float64() else "int64"}
    if name in ("List", "LargeList", "Sequence") and is_list(before) and is_list(after):
        item = _adapted(item, before.value_type, after.value_type)
        length = getattr(after, "list_size", -1)
        if length >= 0 or "length" in feature:
            feature = feature | {"length": length, "_type": "List" if name == "LargeList" else name}
        return None if item is None else feature | {"feature": item}
    if name == "Sequence" and isinstance(item, dict):  # before datasets 4, a struct of lists
        feature = {key: feature | {"feature": child} for key, child in item.items()}
    if not all(pat.is_struct(kind) and set(kind.names) == set(feature) for kind in (before, after)):
        return None
    adapted = {
        key: _adapted(child, before.field(key).type, after.field(key).type)
        for key, child in feature.items()
    }
    return None if None in adapted.values() else adapted


def have_same_values(kind: Any, other: Any) -> bool:
    """Whether two types differ only in their encodings, offsets and order of fields."""
    return _values_of(kind) == _values_of(other)


def _values_of(kind: Any) -> object:
    kind = storage(kind)
    if is_text(kind) or is_bytes(kind):
        return is_text(kind)
    inner = {name: _values_of(child.type) for name, child in children(kind).items()}
    return (inner, getattr(kind, "list_size", None)) if inner else str(kind)
