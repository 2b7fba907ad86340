"""The keys of the inputs of a function."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace

from laminar.batch.request.inputs import check_names
from laminar.batch.request.options import Columns, PerInput, column_names
from laminar.batch.request.spec import NamedInput
from laminar.errors import ConfigError


def with_keys(
    inputs: Sequence[NamedInput], by: PerInput[Columns], broadcast: Collection[str]
) -> tuple[NamedInput, ...]:
    """Give each input its key, unless it is broadcast. Raises ``ConfigError``."""
    names = [input_spec.name for input_spec in inputs]
    check_names(names, {"by": by, "broadcast": dict.fromkeys(broadcast)})
    keys = by if isinstance(by, Mapping) else dict.fromkeys(set(names) - set(broadcast), by)
    inputs = [replace(given, by=column_names(keys.get(given.name) or ())) for given in inputs]
    for given in inputs:
        if bool(given.by) == (given.name in broadcast):
            raise ConfigError(f"input {given.name!r} must either have a key (by) or be broadcast")
    keyed = [input_spec for input_spec in inputs if input_spec.by]
    if not keyed:
        raise ConfigError("at least one input must have a key (by)")
    if len({len(input_spec.by) for input_spec in keyed}) > 1:
        found = "; ".join(f"{input_spec.name}: {', '.join(input_spec.by)}" for input_spec in keyed)
        raise ConfigError(f"all keys must have the same number of columns, got {found}")
    return tuple(inputs)
