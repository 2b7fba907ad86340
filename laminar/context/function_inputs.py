"""Decides which tables and other data the function of ``map_partitions`` receives.

The arguments ``inputs`` and ``broadcast`` each take names in the catalog, or data by name::

    inputs=["orders"]             the input, table or view "orders" of the context
    inputs={"orders": "orders/"}  data for this call only
    inputs=None                   the keys of ``by`` if it is a mapping, or else all inputs
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from laminar.batch.request.inputs import STREAM, Data
from laminar.batch.request.options import Columns, PerInput
from laminar.batch.request.spec import NamedInput
from laminar.context.catalog import Catalog
from laminar.errors import ConfigError
from laminar.io.input_options import InputOptions


class FunctionInputs(NamedTuple):
    """The inputs of one call of ``map_partitions``."""

    from_catalog: list[NamedInput]
    """The context's inputs, tables and views. A view has the placeholder ``STREAM`` for files."""
    data: dict[str, Data]
    """The data that was passed to this call, by name."""
    broadcast_names: list[str]
    """The inputs, of either origin, that every call of the function receives whole."""


def resolve_function_inputs(
    catalog: Catalog,
    inputs: Mapping[str, Data] | Sequence[str] | None,
    by: PerInput[Columns],
    broadcast: Columns | Mapping[str, Data],
) -> FunctionInputs:
    """Resolve the arguments of ``map_partitions`` against ``catalog``. Raises ``ConfigError``."""
    kinds = catalog.kinds
    if inputs is None:
        inputs = _default_input_names(kinds, by)
    data: dict[str, Data] = {}
    names: list[str] = []
    if isinstance(inputs, Mapping):
        data = dict(inputs)
    else:
        names = _validate_names(list(inputs), kinds)

    broadcast_names = [broadcast] if isinstance(broadcast, str) else list(broadcast)
    if isinstance(broadcast, Mapping):
        duplicates = data.keys() & broadcast.keys()
        if duplicates:
            raise ConfigError(f"both inputs and broadcast have data for {min(duplicates)!r}")
        data |= broadcast

    known = [name for name in dict.fromkeys(names + broadcast_names) if name in kinds]
    from_catalog = [_input_from_catalog(catalog, name) for name in known if name not in data]
    return FunctionInputs(from_catalog, data, broadcast_names)


def resolve_single_input(catalog: Catalog, data: Data) -> FunctionInputs:
    """Resolve the ``data`` of ``map_batches``. A name in ``catalog`` hides a path of that name."""
    if isinstance(data, Mapping):
        raise ConfigError(
            "map_batches takes one input, so data cannot be a mapping: pass the input or its name, "
            "or convert a dict of columns with pyarrow.table(columns)"
        )
    name = data[0] if isinstance(data, list | tuple) and len(data) == 1 else data
    if isinstance(name, str) and name in catalog.kinds:
        return FunctionInputs([_input_from_catalog(catalog, name)], {}, [])
    return FunctionInputs([], {"data": data}, [])


def _default_input_names(kinds: Mapping[str, str], by: PerInput[Columns]) -> list[str]:
    if isinstance(by, Mapping):
        return list(by)
    return [name for name, kind in kinds.items() if kind == "input"]


def _validate_names(names: list[str], kinds: Mapping[str, str]) -> list[str]:
    if not (names and kinds):
        raise ConfigError("inputs must map names to data, or list inputs of the context")
    for name in names:
        if name not in kinds:
            raise ConfigError(f"there is no input {name!r}: the context has {', '.join(kinds)}")
    return names


def _input_from_catalog(catalog: Catalog, name: str) -> NamedInput:
    entry = catalog.entries.get(name)
    if entry is None:  # a view, which has no files until it is materialized
        return NamedInput(name, (STREAM,), (), InputOptions())
    entry.check_working_directory()
    return entry.input
