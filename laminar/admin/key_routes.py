"""The deprecated routes ``GET /keys`` and ``POST /keys/rotate``."""

from __future__ import annotations

import logging
import secrets
from contextlib import nullcontext
from typing import Final, Self

import anyio
from aiohttp import web

from laminar.admin.middleware import json_response
from laminar.admin.node_interface import ServedNode
from laminar.admin.parameters import flag, parameters_of
from laminar.admin.watch_stream import Watchers
from laminar.cluster.gossip.agent import GossipAgent
from laminar.compat.key_messages import Stage
from laminar.compat.key_methods import ADVICE, require
from laminar.config import KEY_BYTES_TYPICAL
from laminar.errors import ClosedError, KeyRotationError, LaminarError
from laminar.security.keyring import key_id

POLL_INTERVAL_S: Final = 0.1
LACKING_MAX: Final = 100

_log = logging.getLogger(__name__)


def key_routes(node: ServedNode, watchers: Watchers) -> list[web.RouteDef]:
    """The routes for ``node``."""

    async def keys(request: web.Request) -> web.Response:
        parameters_of(request)
        driver = node.gossip.key_driver
        return json_response(
            {
                name: {
                    "primary": report.primary.hex(),
                    "keys": [identity.hex() for identity in report.ids],
                    "stage": report.stage.name.lower(),
                    "trouble": report.trouble,
                }
                for name, report in (driver.rotation.reports if driver else {}).items()
            }
        )

    async def rotate(request: web.Request) -> web.StreamResponse:
        skip_dead = flag(parameters_of(request, "skip_dead"), "skip_dead")
        if request.can_read_body:
            raise web.HTTPBadRequest(reason="this route takes no body; its option is ?skip_dead")
        rotation = _Rotation(node.gossip)
        _log.warning("rotating the cluster key; POST /keys/rotate is deprecated: %s", ADVICE)
        try:
            async with anyio.create_task_group() as tasks:
                tasks.start_soon(rotation.run, skip_dead)
                response = await watchers.serve(request, nullcontext(rotation))
                tasks.cancel_scope.cancel()
        except ExceptionGroup as group:  # the middleware turns plain exceptions into responses
            raise group.exceptions[0] from None
        return response

    return [web.get("/keys", keys, allow_head=False), web.post("/keys/rotate", rotate)]


class _Rotation:
    """Iterates over the progress of one rotation; the last item has ``key`` or ``failed``."""

    def __init__(self, agent: GossipAgent) -> None:
        self._agent = agent
        self._key = secrets.token_bytes(KEY_BYTES_TYPICAL)
        self._outcome: dict[str, object] | None = None
        self._reported: dict[str, object] = {}

    async def run(self, skip_dead: bool) -> None:
        try:
            change = await require(self._agent.key_driver).coordinate(
                Stage.REMOVE, key_id(self._key), None, skip_dead, key=self._key
            )
        except KeyRotationError as error:
            self._outcome = {"failed": error.what, "lacking": error.lacking}
        except LaminarError as error:
            self._outcome = {"failed": str(error), "lacking": {}}
        else:
            self._outcome = {
                "key": change.identity.hex(),
                "members": sorted(change.members),
                "skipped": sorted(change.skipped),
            }

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> dict[str, object]:
        if self._reported is self._outcome:
            raise ClosedError("the rotation has ended")
        await anyio.lowlevel.checkpoint()
        while (latest := self._outcome or self._progress()) == self._reported:  # noqa: ASYNC110
            await anyio.sleep(POLL_INTERVAL_S)
        self._reported = latest
        return latest

    def _progress(self) -> dict[str, object]:
        driver, new = require(self._agent.key_driver), key_id(self._key)
        present = {node for node, it in self._agent.members().items() if not it.state.gone}
        reports = [it for node, it in driver.rotation.reports.items() if node in present]
        return {
            "members": len(present),
            "installed": sum(new in report.ids for report in reports),
            "using": sum(report.primary == new for report in reports),
            "removed": sum(report.ids == (new,) for report in reports),
            "lacking": dict(sorted(driver.waits_for().items())[:LACKING_MAX]),
        }
