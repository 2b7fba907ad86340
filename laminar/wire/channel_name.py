"""Channel names: an exchange's channel is its name, plus a suffix for any epoch after the first.

``orders`` is epoch 0 of the exchange of that name, and ``orders@7`` is its epoch 7. Each epoch is
thus a separate channel, and data cannot leak between epochs.
"""

from __future__ import annotations

import re

from laminar.errors import ConfigError
from laminar.wire.control import U64_MAX, check_channel_name

_WITH_EPOCH = re.compile(r"(.+)@([1-9][0-9]{0,19})", re.DOTALL | re.ASCII)


def channel_of(name: str, epoch: int) -> str:
    """The channel of the exchange ``name`` in ``epoch``.

    Raises :class:`~laminar.errors.ConfigError` for an invalid name or epoch.
    """
    check_channel_name(name)
    if _WITH_EPOCH.fullmatch(name):
        raise ConfigError(f"an exchange name must not include an epoch: {name!r}")
    if not 0 <= epoch <= U64_MAX:
        raise ConfigError(f"an epoch must be an integer from 0 to {U64_MAX}, got {epoch!r}")
    channel = f"{name}@{epoch:d}" if epoch else name
    check_channel_name(channel)
    return channel


def split_epoch(channel: str) -> tuple[str, int]:
    """The name and epoch of the exchange to which ``channel`` belongs."""
    found = _WITH_EPOCH.fullmatch(channel)
    return (found[1], int(found[2])) if found else (channel, 0)
