"""Hosts on one machine: network namespaces on a bridge, with injectable network faults.

Everything, including the bridge, is in dedicated namespaces: the machine's own interfaces, routes
and filters are neither used nor changed. Requires ``ip``, and either root or unprivileged user
namespaces.
"""

import itertools
import json
import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import cache
from pathlib import Path
from tempfile import NamedTemporaryFile
from typing import NamedTuple

NETWORK = "10.77.0"
NETWORK6 = "fd77:"
BLACKHOLE_MAC = "02:00:00:00:00:00"
"""An unassigned MAC address: the switch carries frames to it, and no host receives them."""

ROOTLESS = ("unshare", "--user", "--map-root-user", "--net", "--mount", "sh", "-c")
"""Command prefix for a script that creates hosts without root privileges."""
MOUNT_HOSTS_FILE = ("sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"')
"""Command prefix, followed by a hosts file and the command that should use it."""
HOLD = "mount -t tmpfs none /run && echo held && exec cat"
"""Keeps the namespaces open until its input ends, with a writable ``/run`` for nested ones."""

_numbers = itertools.count(1)


class LanError(Exception):
    """A network command failed."""


class Lan:
    """A context manager: the hosts exist for the duration of its block.

    ::

        with Lan("a", "b") as lan:
            subprocess.run([*lan.inside("a"), "ping", "-c1", lan.ip("b")])
    """

    def __init__(self, *hosts: str, rootless: bool | None = None, ipv6: bool = False) -> None:
        """``rootless`` uses an unprivileged user namespace; by default it is detected."""
        self._hosts = hosts
        self._rootless = probe_support().rootless if rootless is None else rootless
        self._enter: list[str] = []
        """Command prefix that enters the namespaces in which hosts can be created."""
        self.prefix = f"laminar-{os.getpid()}-{next(_numbers)}"
        self._ips: dict[str, str] = {}
        self._hosts_file = ""
        """A file in the form of ``/etc/hosts``."""
        self._aliases: list[str] = []
        self._free = map(
            (f"{NETWORK6}:{{}}" if ipv6 else f"{NETWORK}.{{}}").format, itertools.count(1)
        )
        self._stack = ExitStack()

    def __enter__(self):
        with self._stack as stack:  # a failed set-up is rolled back
            self._hosts_file = stack.enter_context(NamedTemporaryFile(prefix="laminar-hosts-")).name
            if self._rootless:
                self._enter = stack.enter_context(_rootless_namespaces())
            self._add_namespace("switch")
            self._ip("switch", "link", "add", "br0", "type", "bridge")
            self._ip("switch", "link", "set", "dev", "br0", "up")
            for host in self._hosts:
                self._add_namespace(host)
                self._connect(host)
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_) -> None:
        self._stack.close()

    # -- addresses and faults ------------------------------------------------------------------

    def ip(self, host: str) -> str:
        """The address of ``host``."""
        return self._ips[host]

    def addr(self, host: str, port: int | str) -> str:
        """``host:port`` with the address of ``host``."""
        ip = self._ips[host]
        return f"[{ip}]:{port}" if ":" in ip else f"{ip}:{port}"

    def name(self, host: str) -> str:
        """The DNS name of ``host``, which all hosts resolve to its current address."""
        return f"{host}.lan"

    def inside(self, host: str) -> list[str]:
        """The command prefix that runs a command on ``host``."""
        enter = [*self._enter, "ip", "netns", "exec", self._namespace(host)]
        return [*enter, *MOUNT_HOSTS_FILE, self._hosts_file]

    def namespaces(self) -> str:
        """The existing namespaces, one per line."""
        return _run(*self._enter, "ip", "netns")

    def unplug(self, host: str) -> None:
        """Disconnect ``host`` from the switch."""
        self._ip("switch", "link", "set", "dev", host, "down")

    def plug(self, host: str) -> None:
        """Reconnect ``host`` to the switch."""
        self._ip("switch", "link", "set", "dev", host, "up")

    def block(self, source: str, target: str) -> None:
        """Drop packets from ``source`` to ``target``, in that direction only."""
        to = (self._ips[target], "lladdr", BLACKHOLE_MAC, "dev", "eth0", "nud", "permanent")
        self._ip(source, "neigh", "replace", *to)

    def unblock(self, source: str, target: str) -> None:
        """Undo :meth:`block`."""
        self._ip(source, "neigh", "del", self._ips[target], "dev", "eth0")

    def drop(self, host: str, *matches: str) -> None:
        """Silently drop what arrives at ``host`` and fits an nftables match; replaces earlier ones.

        For example ``udp dport 7946`` or ``meta length > 1280``. Mark the test ``needs("nft")``.
        """
        rules = "".join(f"iifname != lo {match} drop; " for match in matches)
        chain = f"chain arriving {{ type filter hook prerouting priority -500; {rules}}}"
        _run(*self.inside(host), "nft", f"flush ruleset; table inet faults {{ {chain}; }}")

    def limit(self, host: str, mbit: float) -> None:
        """Limit the rate at which ``host`` sends. Mark the test ``needs("tc")``."""
        shape = f"root tbf rate {mbit}mbit burst 16kb latency 50ms"
        _run(*self.inside(host), "tc", "qdisc", "replace", "dev", "eth0", *shape.split())

    def sent_bytes(self, host: str) -> int:
        """The bytes that ``host`` has put on the network."""
        (link,) = json.loads(self._ip(host, "-json", "-stats", "link", "show", "eth0"))
        return link["stats64"]["tx"]["bytes"]

    def add_address(self, host: str) -> str:
        """Give ``host`` another address, which the system does not choose as a source."""
        ip = next(self._free)
        self._add_ip(host, ip, *(("preferred_lft", "0") if ":" in ip else ()))
        return ip

    def add_name(self, name: str, *ips: str) -> None:
        """Let ``name`` resolve to ``ips`` on all hosts."""
        self._aliases += [f"{ip} {name}\n" for ip in ips]
        self._write_hosts_file()

    def renumber(self, host: str) -> None:
        """Replace the address of ``host`` with one that was never used."""
        self._ip(host, "addr", "flush", "dev", "eth0")
        self._assign_ip(host)

    def mount(self, folder: Path, size_bytes: int) -> None:
        """Mount a tmpfs of that size at ``folder``, for commands that the hosts run from now on."""
        size = ("-t", "tmpfs", "-o", f"size={size_bytes}")
        _run(*self._enter, "mount", *size, "none", str(folder))
        self._stack.callback(_run, *self._enter, "umount", str(folder))

    # -- internals -----------------------------------------------------------------------------

    def _namespace(self, host: str) -> str:
        return f"{self.prefix}-{host}"

    def _add_namespace(self, host: str) -> None:
        name = self._namespace(host)
        _run(*self._enter, "ip", "netns", "add", name)
        self._stack.callback(_run, *self._enter, "ip", "netns", "delete", name)

    def _connect(self, host: str) -> None:
        veth = ("link", "add", "dev", "eth0", "type", "veth", "peer", "name", host)
        self._ip(host, *veth, "netns", self._namespace("switch"))
        self._ip("switch", "link", "set", "dev", host, "master", "br0", "up")
        for device in ("lo", "eth0"):
            self._ip(host, "link", "set", "dev", device, "up")
        self._assign_ip(host)

    def _assign_ip(self, host: str) -> None:
        self._ips[host] = next(self._free)
        self._add_ip(host, self._ips[host])
        self._write_hosts_file()

    def _add_ip(self, host: str, ip: str, *options: str) -> None:
        address = (f"{ip}/64", "nodad") if ":" in ip else (f"{ip}/24",)
        self._ip(host, "addr", "add", *address, "dev", "eth0", *options)

    def _write_hosts_file(self) -> None:
        names = [f"{ip} {self.name(each)}\n" for each, ip in self._ips.items()]
        Path(self._hosts_file).write_text(
            "".join(["127.0.0.1 localhost\n", *names, *self._aliases])
        )

    def _ip(self, host: str, *what: str) -> str:
        return _run(*self._enter, "ip", "-netns", self._namespace(host), *what)


@contextmanager
def _rootless_namespaces() -> Iterator[list[str]]:
    """Create namespaces in which the user is root; yields the command prefix that enters them."""
    pipe = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
    with subprocess.Popen([*ROOTLESS, HOLD], text=True, **pipe) as holder:
        if holder.stdout.readline() != "held\n":
            raise LanError(f"{' '.join(ROOTLESS[:3])}: {holder.communicate()[1].strip()}")
        into = ("--user", "--mount", "--net", "--preserve-credentials", f"--target={holder.pid}")
        yield ["nsenter", *into]
        holder.communicate()


def _run(*command: str) -> str:
    done = subprocess.run(command, capture_output=True, text=True, timeout=30, check=False)
    if done.returncode != 0:
        raise LanError(f"{' '.join(command)}: {done.stderr.strip()}")
    return done.stdout


class LanSupport(NamedTuple):
    """Whether and how hosts can be created on this machine."""

    rootless: bool
    unsupported_reason: str
    """Why they cannot; empty if they can."""


@cache
def probe_support() -> LanSupport:
    """Probe whether and how hosts can be created."""
    for command, package in {"ip": "iproute2", "unshare": "util-linux"}.items():
        if shutil.which(command) is None:
            return LanSupport(
                False, f"no `{command}` on the path (Debian: apt-get install {package})"
            )
    errors = []
    for rootless in (False, True):
        try:
            with Lan("probe", rootless=rootless):
                return LanSupport(rootless, "")
        except LanError as error:
            errors.append(str(error))
    return LanSupport(False, f"as root: {errors[0]}; rootless: {errors[1]}")
