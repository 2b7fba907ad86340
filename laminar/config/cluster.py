"""Discovery settings: gossip and etcd."""

from __future__ import annotations

from dataclasses import dataclass, field

from laminar.config.arguments import checks_arguments
from laminar.config.checks import MIB, check_at_most, check_order, check_positive, expand_paths
from laminar.errors import ConfigError


@checks_arguments()
@dataclass(frozen=True, slots=True)
class DatagramConfig:
    """Size limits and replay protection for gossip datagrams."""

    datagram_bytes_max: int = 1200
    """Maximum datagram size, including overhead. The default avoids IP fragmentation."""

    reordered_max: int = 1024
    """Size of the replay window per sender, in datagrams. Older datagrams are rejected."""

    senders_max: int = 16384
    """Maximum senders tracked for replay protection; about 0.6 KB each."""

    sender_idle_s: float = 600.0
    """Idle time after which a sender can be evicted from a full replay table."""

    def __post_init__(self) -> None:
        check_positive(self)
        if not 512 <= self.datagram_bytes_max <= 65507:
            raise ConfigError(
                "datagram_bytes_max must be between 512 and 65507 (the UDP limit), got "
                f"{self.datagram_bytes_max}"
            )
        check_at_most(self, "reordered_max", 65536)


@checks_arguments()
@dataclass(frozen=True, slots=True)
class EtcdConfig:
    """Endpoints, credentials and timeouts for etcd."""

    endpoints: tuple[str, ...] = ("http://127.0.0.1:2379",)
    """Client URLs of the members of one etcd cluster; tried in turn."""

    prefix: str = "/laminar"
    """Prefix of the cluster's keys, followed by ``/<node>/<key>``."""

    lease_s: int = 10
    """Lease TTL: how long a node's keys remain after it crashes."""

    busy_timeout_s: float = 600.0
    """Maximum time that the lease is renewed while the event loop is blocked."""

    request_timeout_s: float = 5.0
    """Timeout of one call, including retries."""

    watch_idle_s: float = 60.0
    """Idle time after which a watch reconnects, in case its connection is dead."""

    backoff_initial_s: float = 0.05
    """Initial retry delay; doubles with each attempt, with jitter."""

    backoff_max_s: float = 2.0
    """Maximum retry delay."""

    page_keys_max: int = 128
    """Maximum keys read per request."""

    response_bytes_max: int = 32 * MIB
    """Maximum size of a response or watch message."""

    ca: str | None = None
    """PEM file of the CAs that sign etcd's certificates; by default the system's CAs."""

    certificate: str | None = None
    """PEM file of the client certificate."""

    key: str | None = None
    """PEM file of its unencrypted private key, unless ``certificate`` contains it."""

    username: str | None = None
    """The etcd user; requires ``password`` or ``password_file``."""

    password: str | None = field(default=None, repr=False)
    """The password of ``username``. Set either this or ``password_file``."""

    password_file: str | None = None
    """A file with the password, read at each authentication."""

    def __post_init__(self) -> None:
        expand_paths(self, "ca", "certificate", "key", "password_file")
        if not self.endpoints:
            raise ConfigError("endpoints must have at least one URL, such as 'http://host:2379'")
        for endpoint in self.endpoints:
            if not endpoint.startswith(("http://", "https://")):
                raise ConfigError(
                    f"an etcd endpoint must start with http:// or https://: "
                    f"{endpoint.rpartition('@')[2]!r}"
                )
        if not 1 <= len(self.prefix) <= 128 or self.prefix.endswith("/"):
            raise ConfigError(
                "prefix must have 1 to 128 characters and must not end with '/', got "
                f"{self.prefix!r}"
            )
        check_positive(self)
        check_order(self, "backoff_initial_s", "backoff_max_s")
        if self.key and not self.certificate:
            raise ConfigError("etcd.key requires etcd.certificate")
        if (self.ca or self.certificate) and any(url.startswith("http:") for url in self.endpoints):
            raise ConfigError("etcd.ca and etcd.certificate require https:// endpoints")
        if bool(self.password) + bool(self.password_file) != bool(self.username):
            raise ConfigError("set etcd.username with either etcd.password or etcd.password_file")


@checks_arguments()
@dataclass(frozen=True, slots=True)
class GossipConfig:
    """Gossip and failure detection settings. Use the same values on all nodes."""

    interval_s: float = 1.0
    """Interval between gossip rounds. Failure detection times scale with it."""

    fanout_max: int = 3
    """Peers per pushed update, and per round while views differ. Other rounds contact one peer."""

    phi_threshold: float = 8.0
    """Phi accrual threshold: a silence with probability below ``10**-phi`` makes a node suspect."""

    silence_intervals_max: int = 10
    """Multiple of its usual heartbeat interval after which a silent node is always suspect."""

    suspicion_intervals_max: float = 3.5
    """Intervals before an unresponsive node is declared dead; scaled up above 100 nodes."""

    direct_evidence_s: float = 8.0
    """Maximum time that evidence from this node's connections overrides gossip.

    Must be at least twice ``keepalive_interval_s``, the rate at which idle connections renew it.
    """

    forget_s: float = 600.0
    """Time after which a dead or departed node is removed."""

    tombstone_s: float = 300.0
    """Tombstone retention. A node that is disconnected for longer resynchronises in full."""

    tombstones_max: int = 1024
    """Maximum tombstones per node; the oldest are dropped first."""

    nodes_max: int = 8192
    """Maximum known nodes, including dead ones. Further nodes are ignored."""

    forgotten_max: int = 16384
    """Maximum records of removed nodes, which keep stale gossip from reviving them."""

    keys_max: int = 4096
    """Maximum keys per node, including tombstones."""

    slot_bytes_max: int = 1 * MIB
    """Maximum total size of one node's keys and values."""

    delta_datagrams_max: int = 8
    """Maximum datagrams in a reply to a known member's address."""

    incarnation_ahead_s: float = 86_400.0
    """Maximum lead of an incarnation over the local clock or the previous incarnation."""

    resolve_interval_s: float = 5.0
    """DNS cache lifetime. Member and seed names are re-resolved only when they are used."""

    busy_timeout_s: float = 600.0
    """Maximum time that a node keeps gossiping while its event loop is blocked."""

    leave_timeout_s: float = 2.0
    """Maximum wait for a peer to acknowledge a graceful leave."""

    def __post_init__(self) -> None:
        check_positive(self)
        check_at_most(self, "phi_threshold", 100)
