"""Turns the arguments of the builder's methods into operations, or refuses them. Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence, Sized
from datetime import timedelta
from typing import Final, TypeAlias

import pyarrow as pa

from laminar.errors import ConfigError
from laminar.flow import steps
from laminar.flow.connectors.sinks import check_sink
from laminar.flow.operators.windows import check_timezone
from laminar.flow.steps import DROP, FoldFunction, Late
from laminar.support.numpy_scalars import python_value

Duration: TypeAlias = timedelta | float
"""A number means seconds."""

DURATION_MAX_S: Final = 10**12
"""Longer durations, such as ``timedelta.max``, are capped so that sums of times fit 64 bits."""


def micros(duration: Duration, what: str) -> int:
    """A validated duration in microseconds; ``what`` names the argument in the error."""
    given = python_value(duration)
    seconds = given.total_seconds() if isinstance(given, timedelta) else given
    if not 0 <= seconds < float("inf"):
        raise ConfigError(f"{what} must be a number of seconds or a timedelta, got {duration!r}")
    return round(min(float(seconds), DURATION_MAX_S) * 1_000_000)


def positive_micros(duration: Duration, what: str) -> int:
    """Like :func:`micros`, but zero is refused."""
    if value := micros(duration, what):
        return value
    raise ConfigError(f"{what} must be positive, got {duration!r}")


def checked_name(name: object) -> str | None:
    """The name of a source, stateful step or sink."""
    if name is None or (isinstance(name, str) and name):
        return name
    raise ConfigError(f"the name of a step must be a non-empty string, got {name!r}")


def checked_late(late: Late) -> Late:
    """What a step does with its late rows."""
    if isinstance(late, str) and late != DROP:
        raise ConfigError(f'late must be "drop", or a sink such as flow.parquet(…), got {late!r}')
    if late not in (None, DROP):
        check_sink(late, "late")
    return late


def late_pair(late: Sequence[Late] | Late, *, timed: bool) -> tuple[Late, ...]:
    """What a join does with the late rows of each input."""
    pair = (late, late) if late is None or isinstance(late, str) else late
    if not isinstance(pair, Sequence) or len(pair) != 2 or pair[0] == pair[1] not in (None, DROP):
        raise ConfigError(
            'a join takes late="drop", or late=(left_sink, right_sink): two different sinks, or '
            '"drop" or None for either'
        )
    if any(pair) and not timed:
        raise ConfigError("a join without `within` has no late rows: remove late=")
    return tuple(map(checked_late, pair))


def time_window(
    time: str, length: Duration, every: Duration | None, timezone: str | None
) -> steps.Window:
    """Tumbling or hopping windows over the column ``time``."""
    length_us = micros(length, "length")
    every_us = length_us if every is None else micros(every, "every")
    if not 0 < every_us <= length_us or length_us % every_us:
        raise ConfigError(
            f"the window length must be a multiple of `every`, got {length} and {every}"
        )
    if timezone is not None:
        check_timezone(timezone, every_us)
    return steps.Window(time, length_us, every_us, timezone)


def custom_fold(
    function: FoldFunction,
    state: Mapping[str, pa.DataType | str],
    timer: str | None,
    on_timer: FoldFunction | None,
    min_delay: Duration,
) -> steps.Custom:
    """A user's fold, with its timer if it has one."""
    schema = pa.schema(dict(state))  # type: ignore[arg-type]
    delay_us = micros(min_delay, "min_delay")
    if timer is None and on_timer is None and not delay_us:
        return steps.Custom(function, schema)
    if timer is None or on_timer is None:
        raise ConfigError("pass both timer and on_timer")
    if timer not in state or not pa.types.is_timestamp(schema.field(timer).type):
        raise ConfigError(f"timer must name a timestamp column of the state, got {timer!r}")
    return steps.Custom(function, schema, steps.Timer(timer, on_timer, delay_us))


def sort_order(
    by: str | Sequence[str], descending: bool | Sequence[bool]
) -> tuple[tuple[str, bool], ...]:
    """Each sort column of ``top``, and whether it is descending."""
    names = [by] if isinstance(by, str) else list(by)
    directions = descending if isinstance(descending, Sized) else [descending] * len(names)
    if not names or len(names) != len(directions):
        raise ConfigError("top needs at least one sort column, and one `descending` for each")
    return tuple(zip(names, directions, strict=True))


def right_schema(how: str, columns: Mapping[str, pa.DataType | str] | None) -> pa.Schema | None:
    """The columns that a join takes from its right input, if they are declared."""
    if how not in ("inner", "left"):
        raise ConfigError(f"how must be 'inner' or 'left', got {how!r}")
    if how == "left" and columns is None:
        raise ConfigError(
            "a left join needs right_columns={name: type}, because it may have to emit nulls "
            "before any right row has arrived"
        )
    return None if columns is None else pa.schema(dict(columns))  # type: ignore[arg-type]
