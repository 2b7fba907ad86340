"""All settings of one node, as one value."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field

from laminar.config import (
    AdminConfig,
    BusConfig,
    ConsensusConfig,
    DatagramConfig,
    EtcdConfig,
    GossipConfig,
    KubernetesConfig,
    MetadataConfig,
    ShuffleConfig,
)
from laminar.config.arguments import checks_arguments
from laminar.config.checks import expand_paths
from laminar.config.places import check_not_stranded
from laminar.errors import ConfigError
from laminar.model import node_id
from laminar.net.address import is_unspecified, listen_addrs, parse_addr


@checks_arguments()
@dataclass(frozen=True, slots=True)
class NodeConfig:
    """A node's identity, addresses and discovery settings.

    Discovery uses gossip unless ``peers`` or ``etcd`` is set. :mod:`laminar.node.settings` loads
    the settings from TOML and the environment.

    Raises :class:`~laminar.errors.ConfigError` for an out-of-range or conflicting value.
    """

    node: str
    """The node's id, unique in its cluster."""

    listen: str = "127.0.0.1:0"
    """``host:port`` for data over TCP and gossip over UDP; port 0 lets the system choose, and
    ``host:9000-9100`` takes the first free port of that range."""

    advertise: str | None = None
    """The ``host:port`` that peers connect to, if not ``listen``. The host can be a DNS name."""

    seeds: tuple[str, ...] = ()
    """Gossip seeds as ``host:port``, by address or DNS name. One reachable seed is enough."""

    peers: Mapping[str, str] = field(default_factory=dict)
    """Static addresses of all other nodes, by node id. Disables gossip."""

    etcd: EtcdConfig | None = None
    """Use etcd for discovery instead of gossip. Requires the ``etcd`` extra."""

    keys_file: str | None = None
    """File with the shared keys for data and gossip. It must be readable only by its owner.

    It is reloaded when it changes; see :mod:`laminar.security.keyring_file`.
    """

    state_file: str | None = None
    """File that persists the incarnation, so that it increases even if the clock moves back."""

    voters: tuple[str, ...] = ()
    """Ids of the Raft voters that replicate the metadata store; the same on all nodes.

    All must be up to bootstrap the cluster; afterwards a majority is enough. Each needs a
    ``replica_folder``.
    """

    replica_folder: str | None = None
    """Folder for this node's Raft log and vote. Never share it or copy it to another node."""

    dead_kept_s: float = 86_400.0
    """How long a dead member stays in listings and metrics, and thus keeps alerts firing."""

    admin: str | None = None
    """``host:port`` of the admin HTTP server; ``None`` or ``"none"`` disables it.

    For ``laminar node``, ``None`` means 127.0.0.1:7947.
    """

    admin_server: AdminConfig = field(default_factory=AdminConfig)
    """Limits and access control of the admin server."""

    shuffle: ShuffleConfig = field(default_factory=ShuffleConfig)
    """Data plane settings. ``cluster``, ``keys`` and ``allow_unauthenticated`` also apply to
    gossip."""

    bus: BusConfig = field(default_factory=BusConfig)
    """Limits of the control bus."""

    consensus: ConsensusConfig = field(default_factory=ConsensusConfig)
    """Raft timeouts and limits."""

    kubernetes: KubernetesConfig | None = None
    """Keep the metadata store in a Kubernetes ConfigMap instead of on ``voters``."""

    metadata: MetadataConfig = field(default_factory=MetadataConfig)
    """Limits of the metadata store."""

    gossip: GossipConfig = field(default_factory=GossipConfig)
    """Gossip settings. ``interval_s``, ``suspicion_intervals_max`` and ``forget_s`` also apply
    without gossip."""

    datagrams: DatagramConfig = field(default_factory=DatagramConfig)

    def __post_init__(self) -> None:
        node_id(self.node)
        check_not_stranded(self.replica_folder or "", "replica_folder")
        expand_paths(self, "keys_file", "state_file", "replica_folder")
        if not self.dead_kept_s > 0:
            raise ConfigError(f"dead_kept_s must be positive, got {self.dead_kept_s!r}")
        self._check_voters()
        if len(listen_addrs(self.listen)) > 1 and self.advertise is not None:
            raise ConfigError(
                f"`advertise` has one port, but `listen` is the range {self.listen}: listen on a "
                "reachable address without `advertise`, or on one port"
            )
        for addr in (*self.seeds, *self.peers.values()):
            parse_addr(addr)
        for peer in self.peers:
            node_id(peer)
        if self.admin not in (None, "none"):
            parse_addr(self.admin)
        if self.advertise is not None:
            parse_addr(self.advertise)
        elif is_unspecified(self.listen):
            raise ConfigError(
                f"peers cannot connect to {self.listen}: set `advertise` to a reachable address"
            )
        ways = {"seeds": self.seeds, "peers": self.peers, "etcd": self.etcd}
        given = [name for name, value in ways.items() if value]
        if len(given) > 1:
            raise ConfigError(
                f"choose one discovery method, got {' and '.join(given)}: `seeds` for gossip, "
                "`peers` for a static list, or `etcd`"
            )
        idle_s = 2 * self.shuffle.keepalive_interval_s
        if not (self.peers or self.etcd) and self.gossip.direct_evidence_s < idle_s:
            raise ConfigError(
                f"gossip.direct_evidence_s ({self.gossip.direct_evidence_s}) must be at least two "
                f"shuffle.keepalive_interval_s ({idle_s}): idle connections prove liveness only "
                "once per keepalive"
            )
        if self.keys_file is not None and self.shuffle.keys:
            raise ConfigError("set either `keys_file` or `shuffle.keys`, not both")

    def _check_voters(self) -> None:
        if len(set(self.voters)) < len(self.voters):
            raise ConfigError(f"voters must be a tuple of distinct nodes, got {self.voters!r}")
        for voter in self.voters:
            node_id(voter)
        if self.replica_folder is not None and not self.voters:
            raise ConfigError("`replica_folder` requires `voters`")
        if self.node in self.voters and self.replica_folder is None:
            raise ConfigError(f"{self.node} is listed in `voters` and requires a `replica_folder`")
        decide = {"voters": self.voters, "etcd": self.etcd, "kubernetes": self.kubernetes}
        given = [f"`{name}`" for name, value in decide.items() if value]
        if len(given) > 1:
            raise ConfigError(
                f"only one metadata backend is allowed, got {' and '.join(given)}: choose one"
            )
        if self.metadata.transaction_bytes_max * 4 > self.consensus.message_bytes_max * 3:
            raise ConfigError(
                "consensus.message_bytes_max must exceed metadata.transaction_bytes_max by a third"
            )
