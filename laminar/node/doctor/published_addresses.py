"""Reads the addresses that nodes publish in etcd, without joining the cluster."""

from __future__ import annotations

import random

from laminar.cluster.kv import SHUFFLE_ADDR_KEY
from laminar.config import EtcdConfig
from laminar.model import NodeId
from laminar.support.extras import missing_extra


async def published(config: EtcdConfig) -> dict[NodeId, str]:
    """Return the raw ``shuffle:addr`` of every node under the prefix. Writes nothing.

    Raises :class:`~laminar.errors.KvUnavailableError`, :class:`~laminar.errors.KvRefusedError`
    and :class:`~laminar.errors.ProtocolError` as :class:`~laminar.cluster.etcd.EtcdKv` does, and
    :class:`~laminar.errors.ConfigError` if the ``etcd`` extra is not installed.
    """
    try:
        from laminar.cluster.etcd.client import EtcdClient
        from laminar.cluster.etcd.layout import Layout
        from laminar.cluster.etcd.snapshot import read_all
        from laminar.cluster.etcd.statistics import EtcdCounters
    except ImportError as error:
        raise missing_extra("etcd", "etcd", error) from error
    counters = EtcdCounters()
    async with EtcdClient(config, None, random.Random(), counters) as client:
        found = await read_all(client, Layout(config.prefix), config.page_keys_max, counters)
    return {
        change.cell[0]: change.value
        for change in found.changes
        if change.cell[1] == SHUFFLE_ADDR_KEY and change.value is not None
    }
