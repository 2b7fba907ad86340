"""Checks the limit on open files before connections would exceed it."""

from __future__ import annotations

import errno
import logging
import os
import resource
from contextlib import suppress
from typing import Final

from laminar.errors import ConfigError

_log = logging.getLogger(__name__)

PER_PEER: Final = 3
"""A node's connections with each peer: data in both directions, and the bus."""

SPARE: Final = 256
"""Room for files, if the limit has to be raised anyway."""


def reserve_descriptors(count: int, purpose: str, in_use: int | None = None) -> None:
    """Make sure that ``count`` more descriptors can be opened, raising the soft limit if needed.

    Raises :class:`~laminar.errors.ConfigError` if the hard limit is too low.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if count <= 0 or soft == resource.RLIM_INFINITY:
        return
    in_use = _open_descriptors() if in_use is None else in_use
    needed = in_use + count
    if needed + SPARE > soft:
        wanted = 2 * needed + SPARE
        wanted = wanted if hard == resource.RLIM_INFINITY else min(wanted, hard)
        with suppress(ValueError, OSError):  # macOS has a lower limit than it reports; see below
            resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))
            soft = wanted
    if needed > soft:
        raise ConfigError(
            f"{purpose} needs {count:,} file descriptors beside the {in_use:,} in use, but the "
            f"limit is {soft:,}: raise the limit on open files to at least {needed + SPARE:,} "
            "(ulimit -n, or LimitNOFILE for systemd)"
        )


def _open_descriptors() -> int:
    try:
        return len(os.listdir("/dev/fd")) - 1  # without that of the listing
    except OSError as error:  # not even one is left, or the system does not list them
        return resource.getrlimit(resource.RLIMIT_NOFILE)[0] * (error.errno == errno.EMFILE)


class DescriptorForecast:
    """Warns, once, when the cluster has more members than ``node`` could exchange rows with."""

    def __init__(self, node: str) -> None:
        self._node = node
        self._in_use = _open_descriptors()
        self._peers: set[str] = set()
        self._warned = False

    def member_changed(self, member: str, *, gone: bool) -> None:
        """Count a member, or no longer."""
        if gone:
            self._peers.discard(member)
        elif member != self._node and not self._warned:
            self._peers.add(member)
            purpose = f"node {self._node}, with {PER_PEER} connections for each peer,"
            try:
                reserve_descriptors(PER_PEER * len(self._peers), purpose, self._in_use)
            except ConfigError as error:
                self._warned = True
                _log.warning("%s", error)
