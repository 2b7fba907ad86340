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
    names = [one.name for one in inputs]
    check_names(names, {"by": by, "broadcast": dict.fromkeys(broadcast)})
    keys = by if isinstance(by, Mapping) else dict.fromkeys(set(names) - set(broadcast), by)
    inputs = [replace(one, by=column_names(keys.get(one.name) or ())) for one in inputs]
    for one in inputs:
        if bool(one.by) == (one.name in broadcast):
            raise ConfigError(f"input {one.name!r} must either have a key (by) or be broadcast")
    keyed = [one for one in inputs if one.by]
    if not keyed:
        raise ConfigError("at least one input must have a key (by)")
    if len({len(one.by) for one in keyed}) > 1:
        found = "; ".join(f"{one.name}: {', '.join(one.by)}" for one in keyed)
        raise ConfigError(f"all keys must have the same number of columns, got {found}")
    return tuple(inputs)
