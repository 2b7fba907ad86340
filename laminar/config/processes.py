"""Settings of a node's processes: its HTTP server, and shards."""

from __future__ import annotations

from dataclasses import dataclass

from laminar.config.checks import MIB, check_positive


@dataclass(frozen=True, slots=True)
class AdminConfig:
    """Limits of the HTTP server for operators."""

    allow_remote: bool = False
    """Listen beyond this machine. Whoever can connect then reads all that the node knows: nothing
    asks who they are, and nothing is encrypted."""

    connections_max: int = 128
    """Most connections at once; more are turned away."""

    watchers_max: int = 32
    """Most requests with ``?watch`` at once."""

    watch_stall_s: float = 10.0
    """A watcher that takes nothing for this long is hung up on."""

    watch_heartbeat_s: float = 15.0
    """How often a watcher to whom there is nothing to tell gets an empty line."""

    token_file: str | None = None
    """A file with the bearer token that every write request must present. It is read for each
    write, so it can be rotated. Without it, any local user can write."""

    request_bytes_max: int = MIB
    """Largest request body."""

    idle_timeout_s: float = 60.0
    """How long an idle connection stays open."""

    close_timeout_s: float = 1.0
    """How long closing the server waits for responses in progress."""

    def __post_init__(self) -> None:
        check_positive(self)


@dataclass(frozen=True, slots=True)
class ShardsConfig:
    """Settings of several processes behind one address."""

    restart: bool = False
    """When a shard fails to start, or dies, start all again. Otherwise all stop."""

    start_timeout_s: float = 60.0
    """Within this time all shards have to be ready."""

    stop_timeout_s: float = 10.0
    """Shards that have not left after this time are killed."""

    restart_backoff_max_s: float = 30.0
    """Longest pause before they are started again."""

    def __post_init__(self) -> None:
        check_positive(self)
