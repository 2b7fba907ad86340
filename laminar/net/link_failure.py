"""Link failures in words: both ends, the address, the protocol, the symptom and a remedy. Pure."""

from __future__ import annotations

import errno
from dataclasses import dataclass
from enum import Enum
from typing import Final, Literal

from laminar.errors import StreamBrokenError
from laminar.net.address import parse_addr


class NameLookupError(StreamBrokenError):
    """A host name could not be resolved."""


class Symptom(Enum):
    """How a link fails. The value is the default description, and the remedy."""

    REFUSED = (
        "connection refused",
        (
            "check that {target} is running and listens on that address, and that no firewall "
            "rejects {protocol} port {port}"
        ),
    )
    NO_ANSWER = (
        "no answer",
        (
            "check that the host of {target} is up, and that firewalls allow {protocol} port "
            "{port} and its replies"
        ),
    )
    NO_ROUTE = (
        "no route to the host",
        (
            "check that the host of {target} is up, and that it advertises an address on a network "
            "that {source} can reach"
        ),
    )
    UNRESOLVED = ("the name does not resolve", "check DNS, or use an IP address")
    LARGE_PACKETS = (
        "small packets arrive but data does not",
        (
            "the network probably drops large packets: lower the MTU of both hosts to that of the "
            "path (tunnel, VPN or overlay), or allow ICMP"
        ),
    )
    LARGE_DATAGRAMS = (
        "small datagrams arrive but large ones do not",
        "lower datagrams.datagram_bytes_max on all nodes to fit the MTU of the path",
    )
    RESET = (
        "the connection was reset",
        (
            "see the log of {target}; if it is running, check for a firewall that resets "
            "connections, and for an MTU mismatch that drops large packets"
        ),
    )
    BUSY = (
        "it accepted the connection but did not respond",
        "check whether the process of {target} is blocked, stopped or overloaded",
    )


OUTAGE_SYMPTOMS: Final = (Symptom.NO_ANSWER, Symptom.NO_ROUTE, Symptom.UNRESOLVED)
"""How a connection attempt can fail during an outage."""

_BY_ERRNO: Final = {
    errno.ECONNREFUSED: Symptom.REFUSED,
    errno.ETIMEDOUT: Symptom.NO_ANSWER,
    errno.EHOSTUNREACH: Symptom.NO_ROUTE,
    errno.EHOSTDOWN: Symptom.NO_ROUTE,
    errno.ENETUNREACH: Symptom.NO_ROUTE,
    errno.ENETDOWN: Symptom.NO_ROUTE,
    errno.EADDRNOTAVAIL: Symptom.NO_ROUTE,
    errno.EAFNOSUPPORT: Symptom.NO_ROUTE,
    errno.ECONNRESET: Symptom.RESET,
    errno.EPIPE: Symptom.RESET,
}


def symptom_of(error: BaseException | None) -> Symptom | None:
    """The symptom of the system error that caused ``error``; ``None`` if there is none."""
    while error is not None:
        if isinstance(error, NameLookupError):
            return Symptom.UNRESOLVED
        if isinstance(error, OSError) and error.errno in _BY_ERRNO:
            return _BY_ERRNO[error.errno]
        if isinstance(error, TimeoutError):
            return Symptom.NO_ANSWER
        error = error.__cause__
    return None


@dataclass(frozen=True, slots=True)
class LinkEnds:
    """The path from ``source`` to ``target``, which listens at ``addr`` (``host:port``)."""

    source: str
    target: str
    addr: str
    protocol: Literal["TCP", "UDP"] = "TCP"
    source_host: str = ""
    """The IP address of ``source``, if known."""

    def __str__(self) -> str:
        host = f" ({self.source_host})" if self.source_host else ""
        return f"{self.protocol} from {self.source}{host} to {self.target} at {self.addr}"

    def describe(self, symptom: Symptom | None, detail: str = "") -> str:
        """One line for an error or warning. ``detail`` replaces the symptom's own description."""
        if symptom is None:
            return f"{self}: {detail}"
        what, remedy = symptom.value
        remedy = remedy.format(
            source=self.source,
            target=self.target,
            protocol=self.protocol,
            port=parse_addr(self.addr)[1],
        )
        return f"{self}: {detail or what}; {remedy}"

    def explain(self, error: BaseException) -> str:
        """Like :meth:`describe`, for the exception of a failed connection."""
        symptom = symptom_of(error)
        return self.describe(symptom, "" if symptom else str(error) or repr(error))
