"""Paginated read of all the cluster's keys at a single revision."""

from __future__ import annotations

from laminar.cluster.etcd.client import EtcdClient
from laminar.cluster.etcd.layout import Layout
from laminar.cluster.etcd.messages import OUT_OF_RANGE, Json, Page, Response, page, text
from laminar.cluster.etcd.statistics import EtcdCounters
from laminar.errors import KvRefusedError


async def read_all(
    client: EtcdClient, layout: Layout, page_keys: int, counters: EtcdCounters
) -> Page:
    """Return all keys as one page.

    Raises as :meth:`EtcdClient.call` does.
    """
    start, end = layout.everything
    bounds = {"key": text(start), "range_end": text(end)}
    found = page(await read_range(client, bounds, page_keys), layout)
    counters.strange_keys += found.unrecognized
    return found


async def read_range(client: EtcdClient, bounds: Json, page_keys: int) -> Response:
    """A range response with all keys within ``bounds``, at one revision."""
    while True:
        try:
            return await _read_pages(client, {**bounds, "limit": str(page_keys)})
        except KvRefusedError as error:
            # The revision was compacted between two pages: retry at the current one.
            if error.code != OUT_OF_RANGE:
                raise


async def _read_pages(client: EtcdClient, request: Json) -> Response:
    first = answer = await client.call("kv/range", request)
    # Pin the first page's revision: the headers of later pages may be newer.
    request["revision"] = str(first.header.revision)
    entries = list(first.kvs)
    while answer.more and answer.kvs:
        request["key"] = text(entries[-1].key + b"\0")
        answer = await client.call("kv/range", request)
        entries += answer.kvs
    return Response(first.header, tuple(entries))
