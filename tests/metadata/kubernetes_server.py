"""A fake Kubernetes API server for one ConfigMap, with its resource version rules."""

import asyncio
import json
from contextlib import asynccontextmanager
from itertools import count

from aiohttp import web

TOKEN = "secret"
PATH = "/api/v1/namespaces/default/configmaps"


class KubernetesServer:
    def __init__(self, folder):
        self.folder = folder
        """The service account's folder."""
        for name, content in {"token": TOKEN, "namespace": "default"}.items():
            (folder / name).write_text(content)
        self.allowed = True
        self.busy = False
        self.responses_lost = 0
        """The number of writes that are applied without a response."""
        self.objects = {}
        self.events = []
        """All changes, as the version and the watch event."""
        self.compacted = 0
        """Versions up to this one cannot be watched from."""
        self.watchers = asyncio.Queue()
        """The transport of each watch that has started."""
        self._versions = count(1000)
        self._changed = asyncio.Event()

    @asynccontextmanager
    async def running(self, tls=None):
        app = web.Application()
        app.router.add_get(PATH, self._watch)
        app.router.add_post(PATH, self._create)
        app.router.add_get(PATH + "/{name}", self._get)
        app.router.add_put(PATH + "/{name}", self._replace)
        runner = web.AppRunner(app, handler_cancellation=True, shutdown_timeout=0.1)
        await runner.setup()
        site = web.TCPSite(runner, "127.0.0.1", 0, ssl_context=tls)
        await site.start()
        self.port = runner.addresses[0][1]
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.port}"
        try:
            yield self
        finally:
            await runner.cleanup()

    def delete(self, name):
        self._record("DELETED", self.objects.pop(name))

    def compact(self):
        """Discard the change history."""
        self.compacted = self.events[-1][0]

    def _check(self, request):
        if self.busy:
            raise web.HTTPServiceUnavailable
        if request.headers.get("Authorization") != f"Bearer {TOKEN}":
            raise web.HTTPUnauthorized
        if not self.allowed:
            raise web.HTTPForbidden(text="configmaps is forbidden")

    def _record(self, kind, resource):
        version = next(self._versions)
        resource = {
            **resource,
            "metadata": {**resource["metadata"], "resourceVersion": str(version)},
        }
        if kind != "DELETED":
            self.objects[resource["metadata"]["name"]] = resource
        self.events.append((version, {"type": kind, "object": resource}))
        self._changed.set()
        self._changed = asyncio.Event()
        return resource

    async def _get(self, request):
        self._check(request)
        if request.match_info["name"] not in self.objects:
            raise web.HTTPNotFound
        return web.json_response(self.objects[request.match_info["name"]])

    async def _create(self, request):
        self._check(request)
        resource = await request.json()
        if resource["metadata"]["name"] in self.objects:
            raise web.HTTPConflict
        resource["metadata"]["uid"] = f"uid-{len(self.events)}"
        return web.json_response(self._record("ADDED", resource), status=201)

    async def _replace(self, request):
        self._check(request)
        resource = await request.json()
        current = self.objects.get(request.match_info["name"])
        if current is None:
            raise web.HTTPNotFound
        if resource["metadata"]["resourceVersion"] != current["metadata"]["resourceVersion"]:
            raise web.HTTPConflict
        stored = self._record("MODIFIED", resource)
        if self.responses_lost:
            self.responses_lost -= 1
            request.transport.abort()
        return web.json_response(stored)

    async def _watch(self, request):
        self._check(request)
        after, name = int(request.query["resourceVersion"]), request.query["fieldSelector"]
        if after < self.compacted:
            raise web.HTTPGone
        response = web.StreamResponse()
        await response.prepare(request)
        self.watchers.put_nowait(request.transport)
        while True:
            for version, event in self.events:
                if (
                    version > after
                    and f"metadata.name={event['object']['metadata']['name']}" == name
                ):
                    await response.write(json.dumps(event).encode() + b"\n")
                    after = version
            await self._changed.wait()
