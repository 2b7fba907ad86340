"""Gossip from the backup thread while a node's event loop is blocked."""

import time
from contextlib import contextmanager

import pytest
from anyio.from_thread import start_blocking_portal

from laminar.cluster.gossip.agent import GossipAgent
from laminar.cluster.gossip.member import MemberState
from laminar.config import GossipConfig
from tests.conftest import BACKENDS
from tests.wiring import eventually

CONFIG = GossipConfig(interval_s=0.1)
BLOCKED_S = 12 * CONFIG.interval_s
"""Twice the failure detection time."""


@contextmanager
def agent_in_a_thread(name, backend, config=CONFIG, **settings):
    """An agent on its own event loop, and the portal to that loop."""

    async def make():
        return GossipAgent(name, "127.0.0.1:0", config=config, **settings)

    with (
        start_blocking_portal(*backend) as portal,
        portal.wrap_async_context_manager(portal.call(make)) as agent,
    ):
        yield portal, agent


def compute(seconds):
    ends = time.monotonic() + seconds
    while time.monotonic() < ends:
        pass


def sees_alive(agent, name):
    return name in agent.members() and agent.members()[name].state is MemberState.ALIVE


@pytest.mark.slow
@pytest.mark.parametrize("block", [time.sleep, compute])
@pytest.mark.parametrize("backend", BACKENDS.values(), ids=BACKENDS.keys())
def test_node_with_a_blocked_event_loop_keeps_gossiping(backend, block):
    with (
        agent_in_a_thread("a", BACKENDS["asyncio"]) as (portal_a, a),
        agent_in_a_thread("busy", backend, seeds=[a.local_addr]) as (portal_b, busy),
        portal_b.wrap_async_context_manager(busy.kv.watch()) as changes,
    ):
        portal_a.call(eventually, lambda: sees_alive(a, "busy"))
        portal_b.call(eventually, lambda: sees_alive(busy, "a"))
        rounds = busy.statistics().rounds
        blocked = portal_b.start_task_soon(block, BLOCKED_S)
        portal_a.call(a.kv.write, "written", "meanwhile")
        blocked.result()
        assert busy.statistics().rounds - rounds > 3  # of 12, should the machine be busy
        assert (a.statistics().deaths, busy.statistics().deaths) == (0, 0)
        assert portal_b.call(changes.__anext__).value == "meanwhile"


@pytest.mark.slow
def test_node_blocked_beyond_the_busy_timeout_is_declared_dead():
    config = GossipConfig(interval_s=0.1, busy_timeout_s=0.2)
    with (
        agent_in_a_thread("a", BACKENDS["asyncio"]) as (portal_a, a),
        agent_in_a_thread("stuck", BACKENDS["asyncio"], config, seeds=[a.local_addr]) as (
            portal_b,
            _,
        ),
    ):
        portal_a.call(eventually, lambda: sees_alive(a, "stuck"))
        blocked = portal_b.start_task_soon(time.sleep, BLOCKED_S)
        portal_a.call(eventually, lambda: a.statistics().deaths)
        blocked.result()
        portal_a.call(eventually, lambda: sees_alive(a, "stuck"))
