"""Named resources of Ray and Dask, such as GPUs, of which each worker reserves some. Pure."""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import Any, Final, TypeAlias

from laminar.errors import ConfigError
from laminar.hosting.cores import Sizer, WorkerSize

Resources: TypeAlias = Mapping[str, float]

NO_RESOURCES: Final[Resources] = MappingProxyType({})

_RAY_OPTIONS: Final = {"CPU": "threads", "memory": "memory_limit_bytes"}
"""The resources that a worker reserves on Ray anyway, and the options that set them."""


def checked_resources(resources: Mapping[Any, float], on: str | None) -> dict[str, float]:
    """A copy of the option ``resources``, without amounts of zero. Raises ``ConfigError``."""
    usage = f'resources must map names to amounts, as in {{"GPU": 1}}, got {resources!r}'
    amounts = {}
    for name, amount in resources.items():
        if not (name and isinstance(name, str) and 0 <= amount < math.inf):
            raise ConfigError(usage)
        if on == "ray" and name in _RAY_OPTIONS:
            raise ConfigError(f"resources cannot set {name!r}: use {_RAY_OPTIONS[name]}")
        if on == "ray" and ((amount > 1 and amount % 1) or 0 < amount < 0.0001):
            raise ConfigError(
                f"Ray cannot reserve {amount} of {name!r}: "
                "use a whole number, or a fraction from 0.0001 to 1"
            )
        if amount:
            amounts[name] = float(amount)
    if amounts and on not in ("ray", "dask"):
        raise ConfigError('resources requires on="ray" or on="dask", whose scheduler reserves them')
    return amounts


def workers_that_fit(available: Resources, needed: Resources) -> float:
    """How many workers the ``available`` resources serve; infinite if they need none."""
    # The rounding is for fractions: 0.3 / 0.1 is less than 3.
    counts = (int(round(available.get(name, 0) / amount, 6)) for name, amount in needed.items())
    return min(counts, default=math.inf)


def unreserved(available: Resources, reservations: Iterable[Resources]) -> Resources:
    """What the ``reservations`` leave of the ``available`` resources."""
    left = dict(available)
    for reservation in reservations:
        for name, amount in reservation.items():
            left[name] = max(0, left.get(name, 0) - amount)
    return left


def size_within(
    sizer: Sizer, cores: Sequence[int], core_bytes: float, workers_max: Sequence[float]
) -> WorkerSize:
    """Size a job for machines with free ``cores``, and with resources for ``workers_max`` each."""
    machines = [
        (count, most) for count, most in zip(cores, workers_max, strict=True) if count and most > 0
    ]
    if not machines:  # an autoscaler may add one
        return sizer([1], core_bytes)
    threads = sizer([count for count, _ in machines], core_bytes).threads
    return sizer([int(min(count, most * threads)) for count, most in machines], core_bytes)


def describe(resources: Resources) -> str:
    """For messages: ``GPU=1, licence=0.5``."""
    return ", ".join(f"{name}={amount:g}" for name, amount in resources.items())
