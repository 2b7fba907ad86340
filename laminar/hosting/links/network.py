"""A job's network options, and the settings with which each of its processes connects."""

from __future__ import annotations

import json
import secrets
from dataclasses import asdict, dataclass, field, replace
from typing import BinaryIO, Final, Literal, TypeAlias, get_args

import laminar
from laminar.config import ShuffleConfig
from laminar.config.shuffle import Encryption, check_encryption
from laminar.errors import ConfigError
from laminar.net.address import format_addr, parse_ports
from laminar.support.option_names import spell

WORKER_PROTOCOL: Final = 8
"""Version of the messages between a job, its agents and its workers. Release 0.1.0 is version 1."""

KEY_BYTES: Final = 32
RECONNECT_TIMEOUT_S: Final = ShuffleConfig().reconnect_timeout_s

_SCALED_TIMEOUTS: Final = (
    "reconnect_timeout_s",
    "dial_timeout_s",
    "backoff_initial_s",
    "backoff_max_s",
    "keepalive_interval_s",
    "keepalive_timeout_s",
)

JobCompression: TypeAlias = Literal["auto", "none", "lz4", "zstd"]


@dataclass(frozen=True, slots=True)
class NetworkOptions:
    """How the processes of a job use the network. Raises :class:`~laminar.errors.ConfigError`."""

    wire_compression: JobCompression = "auto"
    ports: str | None = None
    """The ports to listen on, like ``9000-9100``; by default the system chooses."""
    interface: str | None = None
    """The network interface to listen on; by default that of the route to the other machines."""
    encryption: Encryption = True
    reconnect_timeout_s: float = RECONNECT_TIMEOUT_S
    """How long a link may be down. The other timeouts of a link keep their ratio to it."""

    def __post_init__(self) -> None:
        if self.wire_compression not in get_args(JobCompression):
            raise ConfigError(
                f"wire_compression must be one of {', '.join(get_args(JobCompression))}, got "
                f"{self.wire_compression!r}"
            )
        if self.interface == "":
            raise ConfigError("interface must be a name like 'eth0', got ''")
        if self.ports is not None:
            parse_ports(self.ports)
        check_encryption(self.encryption)

    def listen(self, host: str) -> str:
        """The address to listen at on ``host``, with the range of ports if there is one."""
        return format_addr(host, 0).removesuffix("0") + (self.ports or "0")

    def check_ports(self, processes: int) -> None:
        """Raise :class:`~laminar.errors.ConfigError` unless each process can have a port."""
        if self.ports is not None and len(parse_ports(self.ports)) < processes:
            raise ConfigError(
                f"{spell('--ports')} {self.ports} is too narrow: the job needs {processes} on this "
                "machine"
            )


DEFAULT_OPTIONS: Final = NetworkOptions()


@dataclass(frozen=True, slots=True)
class WorkerNetwork:
    """The settings with which a job's processes connect; a worker's first input line.

    It is written on the machine of the worker, so that the key never crosses a job's connections.
    """

    key: str = field(repr=False)
    """The shared secret, in hexadecimal. Never passed on a command line or in the environment."""
    listen: str = "127.0.0.1:0"
    """``host:port`` or ``host:first-last``; port 0 lets the system choose."""
    options: NetworkOptions = NetworkOptions(encryption=False)

    def configure(self, config: ShuffleConfig) -> ShuffleConfig:
        """``config`` with the job's key, encryption, compression and timeouts."""
        options = self.options
        scale = options.reconnect_timeout_s / config.reconnect_timeout_s
        return replace(
            config,
            keys=(bytes.fromhex(self.key),),
            tls=None,
            encryption=options.encryption,
            compression=None if options.wire_compression == "none" else options.wire_compression,
            **{name: getattr(config, name) * scale for name in _SCALED_TIMEOUTS},
        )

    def encode(self) -> bytes:
        """One line, newline included."""
        return json.dumps({**asdict(self), "protocol": WORKER_PROTOCOL}).encode() + b"\n"

    @classmethod
    def read(cls, source: BinaryIO) -> WorkerNetwork | None:
        """Parse the next line of ``source``; ``None`` at EOF.

        Exits when the parent process speaks another protocol version, as it does after an upgrade
        in place.
        """
        line = source.readline()
        if not line:
            return None
        fields = json.loads(line)
        if (protocol := fields.pop("protocol", 1)) != WORKER_PROTOCOL:
            raise SystemExit(
                f"the job uses worker protocol {protocol}, but Laminar {laminar.__version__} with "
                f"protocol {WORKER_PROTOCOL} is now installed: restart the job"
            )
        return cls(fields["key"], fields["listen"], NetworkOptions(**fields["options"]))


def new_key() -> str:
    """Generate the shared secret for the processes of one job."""
    return secrets.token_hex(KEY_BYTES)
