"""Chooses the addresses at which the processes of a job listen."""

from __future__ import annotations

from collections.abc import Sequence

from laminar.errors import ConfigError, StreamBrokenError
from laminar.hosting.links.network import NetworkOptions
from laminar.net import interfaces
from laminar.net.address import format_addr, parse_addr, parse_ports, reaches_beyond_loopback
from laminar.net.udp import source_host
from laminar.support.option_names import spell


def is_loopback(host: str) -> bool:
    """Whether other machines cannot connect to the IP address ``host``."""
    return not reaches_beyond_loopback(format_addr(host, 0))


def is_local(host: str) -> bool:
    """Whether ``host`` is an IP address of this machine."""
    return interfaces.source_host(format_addr(host, 1)) == host


async def own_host(peers: Sequence[str], interface: str | None) -> str:
    """The IP address at which the machines of ``peers`` (each ``host:port``) reach this one.

    That is the source of the first route that leaves this machine, since an earlier peer may be a
    scheduler that is known here by a loopback address. Raises :class:`~laminar.errors.ConfigError`.
    """
    sources: list[str] = []
    failures: list[str] = []
    for peer in peers:
        try:
            sources.insert(0, await source_host(peer))
        except StreamBrokenError as error:
            failures.append(str(error))
        if sources and not is_loopback(sources[0]):
            break
    if interface is not None:
        hosts = interfaces.interface_hosts(interface)
        source = sources[0] if sources else ""
        return min(hosts, key=lambda host: (host != source, (":" in host) != (":" in source)))
    if not sources:
        raise ConfigError(
            f"{failures[0]}: select the cluster's network with {spell('--interface')}"
        )
    return sources[0]


async def driver_addresses(
    cluster: Sequence[str], advertise: str | None, options: NetworkOptions
) -> tuple[str, str]:
    """The IP address of the driver's machine, and the address at which it listens for agents."""
    if advertise is None:
        host = await own_host(cluster, options.interface)
        return host, options.listen(host)
    advertised, port = parse_addr(advertise)
    if options.interface is None and is_local(advertised):
        host = advertised
    else:
        host = await own_host([*cluster, advertise], options.interface)
    # A name or a forwarded port may lead to any address of this machine.
    wildcard = "::" if ":" in advertised + host else "0.0.0.0"
    bound = wildcard if options.interface is None else host
    return host, format_addr(bound, port) if port else options.listen(bound)


def check_advertise(advertise: str, options: NetworkOptions) -> None:
    """Raise :class:`~laminar.errors.ConfigError` if it is malformed or contradicts ``options``."""
    port = parse_addr(advertise)[1]
    if port and options.ports is not None and port not in parse_ports(options.ports):
        raise ConfigError(
            f"the port of {spell('--advertise')} {advertise} is outside {spell('--ports')} "
            f"{options.ports}: choose one of that range, or port 0 for the first free one"
        )
