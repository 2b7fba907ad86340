"""Which inputs, tables, views and other data a function gets."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from laminar.batch.request.inputs import STREAM, Data, checked_data
from laminar.batch.request.options import Columns, PerInput
from laminar.batch.request.spec import NamedInput
from laminar.context.catalog import Catalog
from laminar.errors import ConfigError
from laminar.io.input_options import InputOptions


def function_inputs(
    catalog: Catalog,
    inputs: Mapping[str, Data] | Sequence[str] | None,
    by: PerInput[Columns],
    broadcast: Columns | Mapping[str, Data],
) -> tuple[list[NamedInput], dict[str, Data], list[str]]:
    """A function's inputs from the context, its other data by name, and the broadcast names.

    A view has no files yet. Raises :class:`~laminar.errors.ConfigError`.
    """
    kinds = catalog.kinds
    if inputs is None:
        all_inputs = [name for name, kind in kinds.items() if kind == "input"]
        inputs = list(by) if isinstance(by, Mapping) else all_inputs
    data: dict[str, Data] = {}
    names: list[str] = []
    if isinstance(inputs, Mapping) or not kinds:
        data = checked_data(inputs)
    elif _is_list(inputs):
        names = list(inputs)
    else:
        raise ConfigError("inputs must map names to data, or list inputs of the context")
    for name in names:
        if name not in kinds:
            raise ConfigError(f"there is no input {name!r}: the context has {', '.join(kinds)}")
    whole = [broadcast] if isinstance(broadcast, str) else list(broadcast)
    if isinstance(broadcast, Mapping):
        if twice := data.keys() & broadcast.keys():
            raise ConfigError(f"both inputs and broadcast have data for {min(twice)!r}")
        data |= checked_data(broadcast)
    own = [name for name in dict.fromkeys(names + whole) if name in kinds and name not in data]
    return [_input(catalog, name) for name in own], data, whole


def _input(catalog: Catalog, name: str) -> NamedInput:
    if name in catalog.entries:
        return catalog.entries[name].checked()
    return NamedInput(name, (STREAM,), (), InputOptions())


def _is_list(inputs: object) -> bool:
    return isinstance(inputs, Sequence) and not isinstance(inputs, str) and len(inputs) > 0
