"""Settings and limits, validated on construction.

Each class raises :class:`~laminar.errors.ConfigError` for an out-of-range or conflicting value.
"""

from laminar.config.checks import (
    ABORTED_CHECKPOINTS_MAX,
    ADMIN_ADDR,
    CHANNELS_MAX,
    CHECKPOINTS_AHEAD_MAX,
    GIB,
    KEY_BYTES_MAX,
    KEY_BYTES_MIN,
    KEY_BYTES_TYPICAL,
    KEYRING_FILE_BYTES_MAX,
    KEYS_MAX,
    KIB,
    MIB,
    WORKERS_MAX,
    Compression,
    Validation,
    WireCompression,
    check_keys,
)
from laminar.config.cluster import DatagramConfig, EtcdConfig, GossipConfig
from laminar.config.control_plane import ConsensusConfig, KubernetesConfig, MetadataConfig
from laminar.config.jobs import JobConfig
from laminar.config.processes import AdminConfig, ShardsConfig
from laminar.config.shuffle import BusConfig, ShuffleConfig, TlsConfig

__all__ = [
    "ABORTED_CHECKPOINTS_MAX",
    "ADMIN_ADDR",
    "CHANNELS_MAX",
    "CHECKPOINTS_AHEAD_MAX",
    "GIB",
    "KEYRING_FILE_BYTES_MAX",
    "KEYS_MAX",
    "KEY_BYTES_MAX",
    "KEY_BYTES_MIN",
    "KEY_BYTES_TYPICAL",
    "KIB",
    "MIB",
    "WORKERS_MAX",
    "AdminConfig",
    "BusConfig",
    "Compression",
    "ConsensusConfig",
    "DatagramConfig",
    "EtcdConfig",
    "GossipConfig",
    "JobConfig",
    "KubernetesConfig",
    "MetadataConfig",
    "ShardsConfig",
    "ShuffleConfig",
    "TlsConfig",
    "Validation",
    "WireCompression",
    "check_keys",
]
