"""Limits of how nodes find each other: gossip, and etcd."""

from __future__ import annotations

from dataclasses import dataclass, field

from laminar.config.checks import MIB, check_order, check_positive, warn_if_set
from laminar.errors import ConfigError

_FORGOTTEN_MAX = 16384


@dataclass(frozen=True, slots=True)
class DatagramConfig:
    """Limits of what is said to and heard from other nodes in datagrams."""

    datagram_bytes_max: int = 1200
    """Largest datagram, all of its parts counted; fits what any network carries in one piece."""

    reordered_max: int = 1024
    """How many datagrams of a sender may overtake one of its own before that is too late."""

    senders_max: int = 16384
    """Most senders whose datagrams are told from replayed ones; about 0.6 KB each."""

    sender_idle_s: float = 600.0
    """A sender silent for longer than this makes room for a new one when there is none."""

    # Deprecated, without effect.
    amplification_max: int = 3
    addresses_max: int = 16384
    proof_lifetime_s: float = 600.0
    cookie_lifetime_s: float = 60.0

    def __post_init__(self) -> None:
        check_positive(self)
        warn_if_set(
            self,
            "remove it; a reply to an unknown address is never larger than the request",
            "amplification_max",
            "addresses_max",
            "proof_lifetime_s",
            "cookie_lifetime_s",
        )
        if not 512 <= self.datagram_bytes_max <= 65507:
            raise ConfigError(
                "datagram_bytes_max must be between 512 and 65507, the most that UDP carries, "
                f"got {self.datagram_bytes_max}"
            )
        if self.reordered_max > 65536:
            raise ConfigError(f"reordered_max must be at most 65536, got {self.reordered_max}")


@dataclass(frozen=True, slots=True)
class EtcdConfig:
    """Where the cluster's etcd is, and how long to wait for it."""

    endpoints: tuple[str, ...] = ("http://127.0.0.1:2379",)
    """Client URLs of the members of one etcd cluster; tried in turn."""

    prefix: str = "/laminar"
    """What all keys of the cluster start with, before ``/<node>/<key>``."""

    lease_s: int = 10
    """How long the keys of a node outlive it when it dies without a word."""

    busy_timeout_s: float = 600.0
    """Longest time that the node's event loop may be blocked before its keys go all the same."""

    request_timeout_s: float = 5.0
    """Longest time for one call, all attempts counted."""

    watch_idle_s: float = 60.0
    """A watch that hears nothing for this long asks anew, in case its connection is dead."""

    backoff_initial_s: float = 0.05
    """First pause between two attempts; doubles, with jitter."""

    backoff_max_s: float = 2.0
    """Longest pause between two attempts."""

    page_keys_max: int = 128
    """Most keys read by one request."""

    response_bytes_max: int = 32 * MIB
    """Largest answer, or message of a watch, that is read."""

    ca: str | None = None
    """PEM file of the CAs that sign etcd's certificates; by default the system's CAs."""

    certificate: str | None = None
    """PEM file of the client certificate."""

    key: str | None = None
    """PEM file of its unencrypted private key, unless ``certificate`` contains it."""

    username: str | None = None
    """The etcd user; requires ``password`` or ``password_file``."""

    password: str | None = field(default=None, repr=False)

    password_file: str | None = None
    """A file with the password, read at each authentication."""

    def __post_init__(self) -> None:
        endpoints: object = self.endpoints
        if not isinstance(endpoints, tuple) or not endpoints:
            raise ConfigError("endpoints is a tuple of URLs, at least one: ('http://host:2379',)")
        for endpoint in self.endpoints:
            if not endpoint.startswith(("http://", "https://")):
                raise ConfigError(f"an etcd endpoint starts with http:// or https://: {endpoint!r}")
        if not 1 <= len(self.prefix) <= 128 or self.prefix.endswith("/"):
            raise ConfigError(
                f"prefix has 1 to 128 characters and does not end with '/', got {self.prefix!r}"
            )
        check_positive(self)
        check_order(self, "backoff_initial_s", "backoff_max_s")
        if self.key and not self.certificate:
            raise ConfigError("etcd.key requires etcd.certificate")
        if (self.ca or self.certificate) and any(url.startswith("http:") for url in self.endpoints):
            raise ConfigError("etcd.ca and etcd.certificate require https:// endpoints")
        if bool(self.password) + bool(self.password_file) != bool(self.username):
            raise ConfigError("set etcd.username with either etcd.password or etcd.password_file")


@dataclass(frozen=True, slots=True)
class GossipConfig:
    """Settings of the gossip. All nodes of a cluster should have the same."""

    interval_s: float = 1.0
    """Pause between two rounds. Everything about who is alive is in proportion to it."""

    fanout_max: int = 3
    """How many nodes are told news at once, and talked to in a round where views differ;
    it is one where they do not."""

    phi_threshold: float = 8.0
    """A silence that happens once in 10 to the power of this makes a node suspect."""

    silence_intervals_max: int = 10
    """A silence this many times as long as usual is suspicious, however irregular a node was."""

    suspicion_intervals_max: float = 3.5
    """How many intervals a node that does not answer has to show itself before it is taken for
    dead; more in clusters of more than a hundred. A node that pauses for less is not."""

    direct_evidence_s: float = 8.0
    """How long, at most, what this node saw for itself counts for more than what it was told.

    An idle connection shows only every two ``keepalive_interval_s`` that its peer lives.
    """

    forget_s: float = 600.0
    """A node that has been dead or gone this long is forgotten."""

    tombstone_s: float = 300.0
    """How long a deletion is kept. Who was away for longer takes a whole copy again."""

    tombstones_max: int = 1024
    """Most deletions kept of one node; the oldest go early."""

    nodes_max: int = 8192
    """Most nodes known at once, the dead ones included; further ones are ignored."""

    forgotten_max: int = _FORGOTTEN_MAX
    """Most forgotten nodes remembered, so that they do not come back by rumour."""

    keys_max: int = 4096
    """Most keys of one node, deleted ones included."""

    slot_bytes_max: int = 1 * MIB
    """Most bytes of keys and values of one node."""

    delta_datagrams_max: int = 8
    """Most datagrams in answer to one, when it comes from a member's address."""

    incarnation_ahead_s: float = 86_400.0
    """How far an incarnation may be ahead of the clock, or of the one before it."""

    resolve_interval_s: float = 5.0
    """How long what a DNS name stood for is used before the name is looked up again.

    Only names that are sent to are looked up: of members, and of seeds now and then.
    """

    busy_timeout_s: float = 600.0
    """Longest time that a node is kept alive whose event loop is blocked."""

    leave_timeout_s: float = 2.0
    """Longest time that leaving waits until somebody has heard of it."""

    priority_prefixes: tuple[str, ...] = ("gossip:", "shuffle:addr")
    """Deprecated. Keys with a prefix added here are sent before other nodes' ordinary keys."""

    graves_max: int = _FORGOTTEN_MAX
    """Deprecated name of ``forgotten_max``."""

    key_step_timeout_s: float = 30.0
    """Timeout of each step of the deprecated ``laminar keys rotate``."""

    def __post_init__(self) -> None:
        check_positive(self)
        warn_if_set(self, "remove it and write urgent keys first", "priority_prefixes")
        warn_if_set(self, "use forgotten_max", "graves_max")
        if self.forgotten_max == _FORGOTTEN_MAX:
            object.__setattr__(self, "forgotten_max", self.graves_max)
        if self.phi_threshold > 100:
            raise ConfigError(f"phi_threshold must be at most 100, got {self.phi_threshold!r}")
