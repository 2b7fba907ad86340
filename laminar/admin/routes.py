"""The routes and handlers of a node's admin server."""

from __future__ import annotations

from typing import Final

from aiohttp import web

from laminar.admin.control_plane_routes import ControlPlaneRoutes
from laminar.admin.dashboard import Dashboard
from laminar.admin.exposition import Exposition
from laminar.admin.middleware import error_response, json_response
from laminar.admin.node_interface import ServedNode
from laminar.admin.parameters import flag, number, parameters_of
from laminar.admin.watch_stream import Watchers
from laminar.cluster.gossip.member import MemberState
from laminar.cluster.kv import SHUFFLE_ADDR_KEY
from laminar.consensus.statistics import NO_QUORUM_ADVICE
from laminar.errors import NAMED_MAX, ClosedError
from laminar.model import NodeId, node_id

INDEX: Final = """\
laminar {version}, node {node}

GET /                        this list; for a browser, the dashboard
GET /events                  what the dashboard shows, as server-sent events
GET /healthz                 200 while the node is a member of its cluster
GET /readyz?min_members=N    200 when N nodes are alive and reachable
GET /members                 the nodes of the cluster; ?watch follows them
GET /statistics              all statistics, as JSON
GET /metrics                 all metrics, for Prometheus
GET /kv?prefix=P             the keys that nodes publish; ?watch follows it
GET /kv/NODE/KEY             one value
GET /metadata?prefix=P       the metadata store; ?watch follows it
GET /metadata/KEY            one value; PUT sets it, DELETE deletes it, ?revision=N as a condition
GET /backup                  a backup of the metadata store; ?local works without a quorum
GET /voters                  the voters and their lag; PUT and DELETE /voters/NODE change them
"""


class Routes:
    """The handlers of one node's server."""

    def __init__(self, node: ServedNode, watchers: Watchers, dashboard: Dashboard) -> None:
        self._node = node
        self._watchers = watchers
        self._exposition = Exposition(node.statistics)
        self._control_plane = ControlPlaneRoutes(node, watchers)
        self._dashboard = dashboard

    def table(self) -> list[web.RouteDef]:
        """The route table."""
        return [
            web.get("/", self.index, allow_head=False),
            web.get("/events", self.events, allow_head=False),
            web.get("/healthz", self.healthz),
            web.get("/readyz", self.readyz),
            web.get("/members", self.members, allow_head=False),
            web.get("/statistics", self.statistics, allow_head=False),
            web.get("/metrics", self.metrics, allow_head=False),
            web.get("/kv", self.scan, allow_head=False),
            web.get("/kv/{node}/{key:.+}", self.read, allow_head=False),
            *self._control_plane.table(),
        ]

    async def index(self, request: web.Request) -> web.Response:
        parameters_of(request)
        if "text/html" in request.headers.get("Accept", ""):
            return self._dashboard.page()
        statistics = self._node.statistics()
        text = INDEX.format(version=statistics.version, node=statistics.node)
        return web.Response(text=text, headers={"Vary": "Accept"})

    async def events(self, request: web.Request) -> web.StreamResponse:
        parameters_of(request)
        return await self._dashboard.events(request, self._watchers)

    async def healthz(self, request: web.Request) -> web.Response:
        parameters_of(request)
        self._check_running()
        health: dict[str, object] = {"node": self._node.id, "addr": self._node.local_addr}
        consensus = self._node.statistics().consensus
        if consensus is not None and consensus.has_quorum is not None:
            health |= {"quorum": consensus.has_quorum, "leader": consensus.leader}
            if not consensus.has_quorum:  # still 200: restarting the survivors would not help
                health["warning"] = f"no quorum: {NO_QUORUM_ADVICE}"
        return json_response(health)

    async def readyz(self, request: web.Request) -> web.Response:
        wanted = number(parameters_of(request, "min_members"), "min_members", "1")
        self._check_running()
        ready = await self._node.reachable()
        missing = {
            node: member.state.value
            if member.state is not MemberState.ALIVE
            else f"has not published {SHUFFLE_ADDR_KEY}"
            for node, member in self._node.members().items()
            if node not in ready
        }
        answer = {"min_members": wanted, "ready": ready, "missing": missing}
        if len(ready) < wanted:
            reason = f"{len(ready)} of {wanted} members are alive and reachable"
            return json_response({"error": reason, **answer}, 503)
        return json_response(answer)

    async def members(self, request: web.Request) -> web.StreamResponse:
        if flag(parameters_of(request, "watch"), "watch"):
            return await self._watchers.serve(request, self._node.watch_members())
        members = sorted(self._node.members().values(), key=lambda member: member.node)
        return json_response({"node": self._node.id, "members": members})

    async def statistics(self, request: web.Request) -> web.Response:
        parameters_of(request)
        return json_response(self._node.statistics())

    async def metrics(self, request: web.Request) -> web.Response:
        parameters_of(request)
        body, content_type = self._exposition.text(request.headers.get("Accept", ""))
        return web.Response(body=body, headers={"Content-Type": content_type})

    async def scan(self, request: web.Request) -> web.StreamResponse:
        parameters = parameters_of(request, "prefix", "watch")
        prefix = parameters.get("prefix", "")
        if flag(parameters, "watch"):
            return await self._watchers.serve(request, self._node.kv.watch(prefix))
        return json_response(await self._node.kv.scan(prefix))

    async def read(self, request: web.Request) -> web.Response:
        parameters_of(request)
        node, key = node_id(request.match_info["node"]), request.match_info["key"]
        value = await self._node.kv.read_from(node, key)
        if value is None:
            return error_response(404, await self._why_missing(node, key))
        return json_response({"node": node, "key": key, "value": value})

    def _check_running(self) -> None:
        if self._node.error is not None:
            raise ClosedError(str(self._node.error))

    async def _why_missing(self, node: NodeId, key: str) -> str:
        members = self._node.members()
        known = sorted(members.keys() | await self._node.kv.scan())
        if node not in known:
            more = f" and {len(known) - NAMED_MAX} more" if len(known) > NAMED_MAX else ""
            return f"unknown node {node}; known nodes: {', '.join(known[:NAMED_MAX])}{more}"
        if node in members and members[node].state is MemberState.LEFT:
            return f"node {node} has left, and its keys were removed"
        return f"node {node} has no key {key!r}"
