"""A network namespace with only a loopback: ``python -m benchmarks.namespace COMMAND…``."""

from __future__ import annotations

import fcntl
import os
import socket
import struct
import subprocess
import sys
from pathlib import Path

from benchmarks.process import PeerMissing

UNSHARE_COMMANDS = (["unshare", "--net"], ["unshare", "--net", "--map-root-user"])
"""As root, and unprivileged where the kernel allows it."""
SIOCGIFFLAGS, SIOCSIFFLAGS, IFF_UP = 0x8913, 0x8914, 0x1
REQUEST = struct.Struct("16sH14x")
"""``struct ifreq``: a name and flags."""


def inside() -> list[str]:
    """The command prefix that runs a command in a new network namespace.

    Raises :class:`PeerMissing` if none can be created.
    """
    for command in UNSHARE_COMMANDS:
        try:
            probe = subprocess.run([*command, "true"], capture_output=True, check=False)
        except FileNotFoundError as error:
            raise PeerMissing("the command unshare is not installed (util-linux)") from error
        if probe.returncode == 0:
            return command
    raise PeerMissing(f"no network namespace can be made: {probe.stderr.decode().strip()}")


def bring_up_loopback() -> None:
    """Bring the loopback of this process's namespace up."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        fcntl.ioctl(sock, SIOCSIFFLAGS, REQUEST.pack(b"lo", _flags("lo") | IFF_UP))


def is_isolated() -> bool:
    """Whether the loopback is the only interface that is up, so no packet can leave the machine."""
    return sys.platform == "linux" and all(
        name == "lo" or not _flags(name) & IFF_UP for _, name in socket.if_nameindex()
    )


def _flags(interface: str) -> int:
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sock:
        reply = fcntl.ioctl(sock, SIOCGIFFLAGS, REQUEST.pack(interface.encode(), 0))
    return REQUEST.unpack(reply[: REQUEST.size])[1]


def loopback_bytes() -> int:
    """IP bytes that the loopback of this process's namespace has carried, each counted once."""
    return received_bytes(Path("/proc/self/net/dev").read_text(), "lo")


def received_bytes(table: str, interface: str) -> int:
    """The first figure of an interface's line in ``/proc/net/dev``."""
    for line in table.splitlines():
        name, _, figures = line.partition(":")
        if name.strip() == interface:
            return int(figures.split()[0])
    raise ValueError(f"no interface {interface}")


def main(command: list[str]) -> None:
    """Run ``command`` isolated if possible. Whatever starts Ray checks :func:`is_isolated`."""
    if not is_isolated():
        try:
            command = [*inside(), sys.executable, "-m", "benchmarks.namespace", *command]
        except PeerMissing as missing:
            print(f"{missing}; Ray will be skipped", file=sys.stderr)
    elif not _flags("lo") & IFF_UP:
        bring_up_loopback()
    os.execvp(command[0], command)


if __name__ == "__main__":
    main(sys.argv[1:])
