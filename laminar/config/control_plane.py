"""Control plane settings: the Raft log and the metadata store."""

from __future__ import annotations

from dataclasses import dataclass

from laminar.config.arguments import checks_arguments
from laminar.config.checks import KIB, MIB, check_at_most, check_positive, expand_paths
from laminar.errors import ConfigError


@checks_arguments()
@dataclass(frozen=True, slots=True)
class ConsensusConfig:
    """Raft settings. Use the same values on all replicas."""

    election_timeout_s: float = 1.0
    """A follower starts an election after 1 to 1.5 times this long without a leader. A leader steps
    down after this long without contact with a majority."""

    heartbeat_s: float = 0.1
    """Interval between the heartbeats of an idle leader."""

    message_bytes_max: int = 128 * KIB
    """Maximum entry or snapshot bytes per message; also the maximum command size."""

    in_flight_max: int = 16
    """Maximum unacknowledged append messages per replica."""

    compact_bytes: int = 16 * MIB
    """Log growth that triggers compaction."""

    log_bytes_max: int = 64 * MIB
    """Size of the uncompacted log at which new commands are rejected."""

    entries_kept_max: int = 1024
    """Entries retained after compaction for lagging replicas; also the maximum lag at which a
    learner can be promoted to voter."""

    def __post_init__(self) -> None:
        check_positive(self)
        check_at_most(self, "message_bytes_max", 192 * KIB, "to fit in a bus message")
        if self.heartbeat_s * 2 > self.election_timeout_s:
            raise ConfigError(
                f"election_timeout_s ({self.election_timeout_s}) must be at least twice "
                f"heartbeat_s ({self.heartbeat_s})"
            )


@checks_arguments()
@dataclass(frozen=True, slots=True)
class MetadataConfig:
    """Limits of the metadata store; the same on all nodes."""

    key_bytes_max: int = 512
    """Maximum key size, in UTF-8."""

    value_bytes_max: int = 64 * KIB
    """Maximum value size."""

    transaction_bytes_max: int = 96 * KIB
    """Maximum total size of the keys and values in one transaction."""

    bytes_max: int = 32 * MIB
    """Maximum store size, counting 64 bytes of overhead per key. Voters hold it in memory."""

    history_bytes_max: int = 4 * MIB
    """Size of the retained transaction history. A watch that lags further gets all keys again."""

    requests_max: int = 10_000
    """Maximum concurrent requests per voter. Further requests must be retried."""

    request_timeout_s: float = 10.0
    """Timeout of one call, including retries and leader election."""

    leader_lease_s: float = 5.0
    """Duration of the lease behind ``Node.lead``. With voters it is capped at three times
    ``consensus.election_timeout_s``."""

    def __post_init__(self) -> None:
        check_positive(self)
        if max(self.key_bytes_max, self.value_bytes_max) > self.transaction_bytes_max:
            raise ConfigError("transaction_bytes_max must not be less than the largest value")
        check_at_most(self, "transaction_bytes_max", 96 * KIB, "to fit in a bus message")


@checks_arguments()
@dataclass(frozen=True, slots=True)
class KubernetesConfig:
    """Location of the ConfigMap that holds the metadata store.

    The pod's service account needs get, create, update and watch permissions on it. The defaults
    are the standard in-cluster configuration.
    """

    config_map: str = "laminar-metadata"
    """Name of the ConfigMap. Use one per Laminar cluster."""

    namespace: str = ""
    """Namespace of the ConfigMap; by default the pod's."""

    api_server: str = "https://kubernetes.default.svc"
    """URL of the Kubernetes API server."""

    account_folder: str = "/var/run/secrets/kubernetes.io/serviceaccount"
    """Folder with the service account's ``token``, ``ca.crt`` and ``namespace``."""

    def __post_init__(self) -> None:
        expand_paths(self, "account_folder")
        if not self.config_map:
            raise ConfigError("config_map must not be empty")
        if not self.api_server.startswith(("http://", "https://")):
            raise ConfigError(f"api_server must start with https://, got {self.api_server!r}")
