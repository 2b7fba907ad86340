"""Settings of what a cluster agrees on: the replicated log and the metadata store."""

from __future__ import annotations

from dataclasses import dataclass

from laminar.config.checks import KIB, MIB, check_positive
from laminar.errors import ConfigError


@dataclass(frozen=True, slots=True)
class ConsensusConfig:
    """Settings of a replicated log; the same on all its nodes."""

    election_timeout_s: float = 1.0
    """A replica that hears nothing from a leader for this long, and at most half as long again,
    stands for election. A leader that does not hear from a majority for this long steps down."""

    heartbeat_s: float = 0.1
    """How often a leader with nothing to say gives a sign of life."""

    message_bytes_max: int = 128 * KIB
    """Most bytes of entries, or of a snapshot, in one message. No command is larger."""

    in_flight_max: int = 16
    """Most messages with entries on their way to one replica."""

    compact_bytes: int = 16 * MIB
    """The log is compacted when it has grown by so much."""

    log_bytes_max: int = 64 * MIB
    """New commands are refused when entries of this size wait to be committed and compacted."""

    entries_kept_max: int = 1024
    """Entries that are kept when the log is compacted, for replicas that are a little behind. A
    learner may be this far behind, too, to become a voter."""

    def __post_init__(self) -> None:
        check_positive(self)
        if self.message_bytes_max > 192 * KIB:
            raise ConfigError(
                f"message_bytes_max must be at most {192 * KIB}, which fits a message of the bus, "
                f"got {self.message_bytes_max}"
            )
        if self.heartbeat_s * 2 > self.election_timeout_s:
            raise ConfigError(
                f"election_timeout_s ({self.election_timeout_s}) must be at least twice "
                f"heartbeat_s ({self.heartbeat_s})"
            )


@dataclass(frozen=True, slots=True)
class MetadataConfig:
    """Limits of the metadata store; the same on all nodes."""

    key_bytes_max: int = 512
    """Largest key, as UTF-8."""

    value_bytes_max: int = 64 * KIB
    """Largest value."""

    transaction_bytes_max: int = 96 * KIB
    """Most bytes of keys and values in one transaction."""

    bytes_max: int = 32 * MIB
    """Most bytes of all keys and values, each with 64 more. All voters have them in memory."""

    history_bytes_max: int = 4 * MIB
    """How much of the last transactions is remembered. A watch that is further behind is told all
    keys again."""

    requests_max: int = 10_000
    """Most requests that a voter works on at once. What comes beyond that has to be repeated."""

    request_timeout_s: float = 10.0
    """Longest time for one call, all attempts and the election of a leader counted."""

    leader_lease_s: float = 5.0
    """Duration of the lease behind ``Node.lead``. With voters it is capped at three times
    ``consensus.election_timeout_s``."""

    def __post_init__(self) -> None:
        check_positive(self)
        if max(self.key_bytes_max, self.value_bytes_max) > self.transaction_bytes_max:
            raise ConfigError("transaction_bytes_max must not be less than the largest value")
        if self.transaction_bytes_max > 96 * KIB:
            raise ConfigError(
                f"transaction_bytes_max must be at most {96 * KIB}, which fits a message of the "
                f"bus, got {self.transaction_bytes_max}"
            )


@dataclass(frozen=True, slots=True)
class KubernetesConfig:
    """Which ConfigMap holds the metadata store, and how to reach it.

    The pod's service account has to be allowed to get, create, update and watch it. What is not
    said is as Kubernetes tells every pod.
    """

    config_map: str = "laminar-metadata"
    """Its name. There should be one for each cluster."""

    namespace: str = ""
    """Its namespace; that of the pod, unless it is given."""

    api_server: str = "https://kubernetes.default.svc"
    """The URL of the API."""

    account_folder: str = "/var/run/secrets/kubernetes.io/serviceaccount"
    """Where ``token``, ``ca.crt`` and ``namespace`` are."""

    def __post_init__(self) -> None:
        if not self.config_map:
            raise ConfigError("config_map is the name of a ConfigMap, and empty")
        if not self.api_server.startswith(("http://", "https://")):
            raise ConfigError(f"api_server starts with https://, got {self.api_server!r}")
