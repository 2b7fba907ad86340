"""The version check of the key layout in etcd."""

from __future__ import annotations

from laminar.cluster.etcd.client import EtcdClient
from laminar.cluster.etcd.layout import VERSION
from laminar.cluster.etcd.messages import text
from laminar.errors import ConfigError
from laminar.support.format_versions import check_version


async def check_layout(client: EtcdClient, prefix: str) -> None:
    """Refuse a newer layout under ``prefix``; record the version if none is stored yet."""
    name = f"{prefix}.format"
    key = {"key": text(name.encode())}
    entries = (await client.call("kv/range", key)).kvs
    if not entries:
        absent = {**key, "target": "CREATE", "result": "EQUAL", "create_revision": "0"}
        put = {"request_put": {**key, "value": text(b"%d" % VERSION)}}
        await client.call("kv/txn", {"compare": [absent], "success": [put]})
        entries = (await client.call("kv/range", key)).kvs
    for entry in entries:
        value = entry.value[:20]
        if not value.isdigit():
            raise ConfigError(f"the etcd key {name} holds {value!r}: use another etcd.prefix")
        check_version("etcd layout", f"the prefix {prefix}", int(value), VERSION)
