"""Admin routes for the metadata store and its voters."""

from __future__ import annotations

from aiohttp import web

from laminar.admin.middleware import error_response, json_response
from laminar.admin.node_interface import ServedNode
from laminar.admin.parameters import flag, number, parameters_of
from laminar.admin.watch_stream import Watchers
from laminar.errors import ConflictError
from laminar.metadata.store import NO_CONDITION
from laminar.model import node_id


class ControlPlaneRoutes:
    """The handlers for the metadata store and its voters. Values are base64 in JSON."""

    def __init__(self, node: ServedNode, watchers: Watchers) -> None:
        self._node, self._watchers = node, watchers

    def table(self) -> list[web.RouteDef]:
        """The route table."""
        return [
            web.get("/metadata", self.scan, allow_head=False),
            web.get("/metadata/{key:.+}", self.get, allow_head=False),
            web.put("/metadata/{key:.+}", self.change),
            web.delete("/metadata/{key:.+}", self.change),
            web.get("/backup", self.backup, allow_head=False),
            web.get("/voters", self.voters, allow_head=False),
            web.put("/voters/{node}", self.voters),
            web.delete("/voters/{node}", self.voters),
        ]

    async def scan(self, request: web.Request) -> web.StreamResponse:
        parameters = parameters_of(request, "prefix", "watch")
        prefix, metadata = parameters.get("prefix", ""), self._node.metadata
        if flag(parameters, "watch"):
            return await self._watchers.serve(request, metadata.watch(prefix))
        return json_response(await metadata.scan(prefix))

    async def get(self, request: web.Request) -> web.Response:
        parameters_of(request)
        key = request.match_info["key"]
        item = await self._node.metadata.get(key)
        if item is None:
            return error_response(404, f"the metadata store has no key {key!r}")
        return json_response(item)

    async def change(self, request: web.Request) -> web.Response:
        """Set or delete a key; with ``?revision``, only if the key is at that revision."""
        parameters = parameters_of(request, "revision")
        key = request.match_info["key"]
        value = await request.read() if request.method == "PUT" else None
        when = {key: number(parameters, "revision")} if parameters else NO_CONDITION
        try:
            revision = await self._node.metadata.commit({key: value}, when)
        except ConflictError as error:
            return error_response(409, str(error))
        return json_response({"revision": revision})

    async def backup(self, request: web.Request) -> web.Response:
        local = flag(parameters_of(request, "local"), "local")
        return web.Response(body=await self._node.voters.backup(local=local))

    async def voters(self, request: web.Request) -> web.Response:
        """The status of the voters, after adding or removing one if the method says so."""
        parameters_of(request)
        voters = self._node.voters
        if request.method != "GET":
            change = voters.add if request.method == "PUT" else voters.remove
            await change(node_id(request.match_info["node"]))
        return json_response(await voters.status())
