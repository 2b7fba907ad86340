"""The deprecated routes ``GET /keys`` and ``POST /keys/rotate``."""

from __future__ import annotations

import logging
import secrets
from contextlib import nullcontext
from typing import Final

import anyio
from aiohttp import web
from anyio.streams.memory import MemoryObjectSendStream

from laminar.admin.middleware import json_response
from laminar.admin.node_interface import ServedNode
from laminar.admin.parameters import flag, parameters_of
from laminar.admin.watch_stream import Watchers
from laminar.cluster.gossip.agent import GossipAgent
from laminar.cluster.gossip.key_rotation.methods import ADVICE, require
from laminar.compat.key_messages import Stage
from laminar.config import KEY_BYTES_TYPICAL
from laminar.errors import KeyRotationError, LaminarError
from laminar.security.keyring import key_id

POLL_INTERVAL_S: Final = 0.1
LACKING_MAX: Final = 100

_Lines = MemoryObjectSendStream[object]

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
        if (statistics := node.statistics()).jobs and statistics.keys is None:
            reason = "this is a job's admin server: a new key would lock out replacement workers"
            raise web.HTTPBadRequest(reason=reason)
        agent = node.gossip
        send, lines = anyio.create_memory_object_stream[object]()
        _log.warning("rotating the cluster key; POST /keys/rotate is deprecated: %s", ADVICE)
        try:
            async with send, lines, anyio.create_task_group() as tasks:
                tasks.start_soon(_rotate, agent, skip_dead, send)
                response = await watchers.serve(request, nullcontext(lines))
                tasks.cancel_scope.cancel()
        except ExceptionGroup as group:  # the middleware turns plain exceptions into responses
            raise group.exceptions[0] from None
        return response

    return [web.get("/keys", keys, allow_head=False), web.post("/keys/rotate", rotate)]


async def _rotate(agent: GossipAgent, skip_dead: bool, lines: _Lines) -> None:
    """Rotate the key and send the progress. The last line has ``key`` or ``failed``."""
    key = secrets.token_bytes(KEY_BYTES_TYPICAL)
    outcome: dict[str, object]
    async with anyio.create_task_group() as tasks:
        try:
            driver = require(agent.key_driver)
            tasks.start_soon(_report_progress, agent, key_id(key), lines)
            change = await driver.coordinate(Stage.REMOVE, key_id(key), None, skip_dead, key=key)
        except KeyRotationError as error:
            outcome = {"failed": error.what, "lacking": error.lacking}
        except LaminarError as error:
            outcome = {"failed": str(error), "lacking": {}}
        else:
            outcome = {
                "key": change.identity.hex(),
                "members": sorted(change.members),
                "skipped": sorted(change.skipped),
            }
        tasks.cancel_scope.cancel()
    await lines.send(outcome)
    lines.close()


async def _report_progress(agent: GossipAgent, new: bytes, lines: _Lines) -> None:
    driver, previous = require(agent.key_driver), None
    while True:
        present = {node for node, member in agent.members().items() if not member.state.gone}
        reports = [
            node_report for node, node_report in driver.rotation.reports.items() if node in present
        ]
        progress = {
            "members": len(present),
            "installed": sum(new in report.ids for report in reports),
            "using": sum(report.primary == new for report in reports),
            "removed": sum(report.ids == (new,) for report in reports),
            "lacking": dict(sorted(driver.waits_for().items())[:LACKING_MAX]),
        }
        if progress != previous:
            await lines.send(previous := progress)
        await anyio.sleep(POLL_INTERVAL_S)
