"""Hosts on one machine: network namespaces joined by a bridge, to be cut and joined again.

All of it, the bridge included, lives in namespaces that were made for the purpose: the machine's
own interfaces, routes and filters are neither used nor touched. It takes ``ip``, and root or a
kernel that lets everybody make namespaces of their own.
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
NOWHERE = "02:00:00:00:00:00"
"""A hardware address that nobody has: a switch carries what goes there, and it ends there."""

ROOTLESS = ("unshare", "--user", "--map-root-user", "--net", "--mount", "sh", "-c")
"""What to put in front of a script that may make hosts although the user may not."""
KNOW_NAMES = ("sh", "-c", 'mount --bind "$0" /etc/hosts && exec "$@"')
"""What to put in front of a file of names and a command to have the command use those."""
HOLD = "mount -t tmpfs none /run && echo held && exec cat"
"""Keeps namespaces, with room for the names of more of them, until its input ends."""

_numbers = itertools.count(1)


class LanError(Exception):
    """``ip`` refused."""


class Lan:
    """A context manager: the hosts live in its block.

    ::

        with Lan("a", "b") as lan:
            subprocess.run([*lan.inside("a"), "ping", "-c1", lan.ip("b")])
    """

    def __init__(self, *hosts: str, rootless: bool | None = None, ipv6: bool = False) -> None:
        """``rootless``: as a user who is nobody; where root is not needed that is the way."""
        self._hosts = hosts
        self._rootless = find_way().rootless if rootless is None else rootless
        self._enter: list[str] = []
        """What to put in front of a command to have it run where the hosts can be made."""
        self.prefix = f"laminar-{os.getpid()}-{next(_numbers)}"
        self._ips: dict[str, str] = {}
        self._names = ""
        """A file in the form of ``/etc/hosts``."""
        self._aliases: list[str] = []
        self._free = map(
            (f"{NETWORK6}:{{}}" if ipv6 else f"{NETWORK}.{{}}").format, itertools.count(1)
        )
        self._stack = ExitStack()

    def __enter__(self):
        with self._stack as stack:  # whatever was made goes again if the rest cannot be
            self._names = stack.enter_context(NamedTemporaryFile(prefix="laminar-hosts-")).name
            if self._rootless:
                self._enter = stack.enter_context(_held())
            self._add_namespace("switch")
            self._ip("switch", "link", "add", "br0", "type", "bridge")
            self._ip("switch", "link", "set", "dev", "br0", "up")
            for host in self._hosts:
                self._add_namespace(host)
                self._join(host)
            self._stack = stack.pop_all()
        return self

    def __exit__(self, *_) -> None:
        self._stack.close()

    # -- what a test does to hosts -------------------------------------------------------------

    def ip(self, host: str) -> str:
        """The address of ``host``."""
        return self._ips[host]

    def addr(self, host: str, port: int | str) -> str:
        """``host:port`` with the address of ``host``."""
        ip = self._ips[host]
        return f"[{ip}]:{port}" if ":" in ip else f"{ip}:{port}"

    def name(self, host: str) -> str:
        """The name that ``host`` has whatever its address; all hosts know it."""
        return f"{host}.lan"

    def inside(self, host: str) -> list[str]:
        """What to put in front of a command to have it run on ``host``."""
        enter = [*self._enter, "ip", "netns", "exec", self._namespace(host)]
        return [*enter, *KNOW_NAMES, self._names]

    def namespaces(self) -> str:
        """Those that there are, one in a line."""
        return _run(*self._enter, "ip", "netns")

    def unplug(self, host: str) -> None:
        """Pull the cable of ``host`` out of the switch."""
        self._ip("switch", "link", "set", "dev", host, "down")

    def plug(self, host: str) -> None:
        """Put it back."""
        self._ip("switch", "link", "set", "dev", host, "up")

    def block(self, source: str, target: str) -> None:
        """From now on what ``source`` sends to ``target`` vanishes; not so the other way."""
        to = (self._ips[target], "lladdr", NOWHERE, "dev", "eth0", "nud", "permanent")
        self._ip(source, "neigh", "replace", *to)

    def unblock(self, source: str, target: str) -> None:
        """Let it through again."""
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
        self._write_names()

    def renumber(self, host: str) -> None:
        """Take the address of ``host`` away, and give it one that nobody has had."""
        self._ip(host, "addr", "flush", "dev", "eth0")
        self._number(host)

    def mount(self, folder: Path, size_bytes: int) -> None:
        """Put a disk of that size at ``folder``, for commands that the hosts run from now on."""
        size = ("-t", "tmpfs", "-o", f"size={size_bytes}")
        _run(*self._enter, "mount", *size, "none", str(folder))
        self._stack.callback(_run, *self._enter, "umount", str(folder))

    # -- how -----------------------------------------------------------------------------------

    def _namespace(self, host: str) -> str:
        return f"{self.prefix}-{host}"

    def _add_namespace(self, host: str) -> None:
        name = self._namespace(host)
        _run(*self._enter, "ip", "netns", "add", name)
        self._stack.callback(_run, *self._enter, "ip", "netns", "delete", name)

    def _join(self, host: str) -> None:
        cable = ("link", "add", "dev", "eth0", "type", "veth", "peer", "name", host)
        self._ip(host, *cable, "netns", self._namespace("switch"))
        self._ip("switch", "link", "set", "dev", host, "master", "br0", "up")
        for device in ("lo", "eth0"):
            self._ip(host, "link", "set", "dev", device, "up")
        self._number(host)

    def _number(self, host: str) -> None:
        self._ips[host] = next(self._free)
        self._add_ip(host, self._ips[host])
        self._write_names()

    def _add_ip(self, host: str, ip: str, *options: str) -> None:
        address = (f"{ip}/64", "nodad") if ":" in ip else (f"{ip}/24",)
        self._ip(host, "addr", "add", *address, "dev", "eth0", *options)

    def _write_names(self) -> None:
        names = [f"{ip} {self.name(each)}\n" for each, ip in self._ips.items()]
        Path(self._names).write_text("".join(["127.0.0.1 localhost\n", *names, *self._aliases]))

    def _ip(self, host: str, *what: str) -> str:
        return _run(*self._enter, "ip", "-netns", self._namespace(host), *what)


@contextmanager
def _held() -> Iterator[list[str]]:
    """Namespaces in which the user counts as root; how to get into them."""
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


class Way(NamedTuple):
    """How hosts can be made here."""

    rootless: bool
    why_not: str
    """Empty if they can."""


@cache
def find_way() -> Way:
    """Find out, by trying, whether and how hosts can be made."""
    for command, package in {"ip": "iproute2", "unshare": "util-linux"}.items():
        if shutil.which(command) is None:
            return Way(False, f"no `{command}` on the path (Debian: apt-get install {package})")
    refused = []
    for rootless in (False, True):
        try:
            with Lan("probe", rootless=rootless):
                return Way(rootless, "")
        except LanError as error:
            refused.append(str(error))
    return Way(False, f"as root: {refused[0]}; as anybody: {refused[1]}")
