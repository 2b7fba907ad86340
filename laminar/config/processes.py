"""Settings of a node's processes: its HTTP server, and shards."""

from __future__ import annotations

from dataclasses import dataclass

from laminar.config.arguments import checks_arguments
from laminar.config.checks import MIB, check_positive, expand_paths


@checks_arguments()
@dataclass(frozen=True, slots=True)
class AdminConfig:
    """Settings of the admin HTTP server."""

    allow_remote: bool = False
    """Allow listening beyond loopback. Traffic is unencrypted, including its tokens."""

    connections_max: int = 128
    """Maximum concurrent connections; further ones are rejected."""

    watchers_max: int = 32
    """Maximum concurrent ``?watch`` requests."""

    watch_stall_s: float = 10.0
    """Time after which a watcher that does not read is disconnected."""

    watch_heartbeat_s: float = 15.0
    """Interval between the empty keepalive lines of an idle watch."""

    token_file: str | None = None
    """A file with a fixed token, which is accepted as well as those derived from keys. It is read
    for each request, so it can be rotated."""

    request_bytes_max: int = MIB
    """Largest request body."""

    idle_timeout_s: float = 60.0
    """How long an idle connection stays open."""

    close_timeout_s: float = 1.0
    """How long closing the server waits for responses in progress."""

    def __post_init__(self) -> None:
        check_positive(self)
        expand_paths(self, "token_file")


@checks_arguments()
@dataclass(frozen=True, slots=True)
class ShardsConfig:
    """Settings of several processes behind one address."""

    restart: bool = False
    """Restart all shards when one dies or fails to start, instead of stopping them."""

    start_timeout_s: float = 60.0
    """Time within which all shards must be ready."""

    stop_timeout_s: float = 10.0
    """Grace period at shutdown, after which shards are killed."""

    restart_backoff_max_s: float = 30.0
    """Maximum delay before a restart."""

    def __post_init__(self) -> None:
        check_positive(self)
