"""The page and its events, of real nodes and in a real browser."""

import json
from contextlib import asynccontextmanager

import anyio
import pytest

from laminar.admin.client import AdminClient
from laminar.admin.server import Admin
from laminar.node.node import Node
from laminar.wire.messages import Data
from tests import browser
from tests.admin.asking import asked, config_of, refused
from tests.admin.shown_run import Run, served
from tests.wiring import limited, numbered

HTML = {"Accept": "text/html,application/xhtml+xml,*/*;q=0.8"}


async def send_without_end(node, to):
    while True:
        await node.sender.send_to(to, Data(numbered(0, 100_000), "orders"))


@asynccontextmanager
async def held_up():
    """Node a sends to b, which takes nothing. Yields the admin server of each."""
    async with Node(config_of("a")) as a, Node(config_of("b", a.local_addr)) as b:
        await a.ready(2)
        async with (
            Admin(a, "127.0.0.1:0") as of_a,
            Admin(b, "127.0.0.1:0") as of_b,
            anyio.create_task_group() as tasks,
        ):
            tasks.start_soon(send_without_end, a, "b")
            try:
                yield of_a, of_b
            finally:
                tasks.cancel_scope.cancel()
                while b.receiver.drain_available():  # or it could not say goodbye
                    pass


@limited
async def test_both_ends_say_who_waits_for_whom():
    async with held_up() as servers:
        for server in servers:
            async with AdminClient(server.local_addr) as client, client.watch("/events") as told:
                async for overview in told:
                    if overview["waits"] and overview["waits"][0]["share"] > 0.5:
                        break
            wait = overview["waits"][0]
            assert (wait["who"], wait["whom"]) == ("a", "b")
            assert overview["findings"][0].startswith("b (")


@limited
async def test_browsers_get_a_page_that_loads_nothing_from_elsewhere():
    async with asked() as (_, client), client.get("/", headers=HTML) as answer:
        text = await answer.text()
        assert (answer.status, answer.content_type) == (200, "text/html")
        policy = answer.headers["Content-Security-Policy"]
    assert policy.startswith("default-src 'none'; script-src 'sha256-")
    assert "unsafe" not in policy
    assert "http" not in text.replace("http://www.w3.org/2000/svg", "")


@limited
async def test_events_are_as_browsers_expect_them():
    async with asked() as (_, client), client.get("/events") as answer:
        assert answer.content_type == "text/event-stream"
        event, end = await answer.content.readline(), await answer.content.readline()
    assert json.loads(event.removeprefix(b"data: "))["headline"]["title"] == "node a"
    assert end == b"\n"


@limited
async def test_pages_of_others_read_no_events():
    async with asked() as (_, client):
        told = await refused(client, "/events", 403, headers={"Host": "evil.example"})
        assert "Host header" in told


@limited
async def test_there_is_nothing_to_see_of_a_node_that_does_not_run():
    async with (
        Admin(Node(config_of("a")), "127.0.0.1:0") as admin,
        AdminClient(admin.local_addr) as client,
    ):
        with pytest.raises(Exception, match="async with"):
            async with client.watch("/events"):
                pass


@limited
async def test_who_watches_sees_the_end():
    run, seen = Run(), []
    async with (
        served(run) as (dashboard, server),
        AdminClient(server.local_addr) as client,
        client.watch("/events") as told,
    ):
        seen.append((await anext(told))["headline"]["state"])
        run.ended = True
        await dashboard.end()
        seen += [overview["headline"]["state"] async for overview in told]
    assert seen == ["shuffling", "finished"]


@browser.missing
@limited
@pytest.mark.parametrize("anyio_backend", ["asyncio"])
@pytest.mark.parametrize(("width", "scheme"), [(1200, "light"), (360, "dark")])
async def test_the_page_in_a_browser(width, scheme, tmp_path):
    run = Run()
    async with served(run) as (dashboard, server), browser.browser() as page:
        await page.open(f"http://{server.local_addr}/", width=width, scheme=scheme)
        await page.until("document.querySelector('.chart')")
        text = await page.evaluate("document.body.innerText")
        for part in (Run.EVIL, "50% read · 25% written", "3.0 MiB", "Rows in 5 partitions"):
            assert part in text
        assert "is the bottleneck" in text
        assert "partition 2 has 69% of all rows" in text
        assert await page.evaluate("document.querySelectorAll('.graph > path').length") == 1
        assert await page.evaluate("document.querySelectorAll('img').length") == 0
        assert await page.evaluate("document.documentElement.scrollWidth") <= width
        dark = await page.evaluate("getComputedStyle(document.body).backgroundColor")
        assert (dark == "rgb(17, 21, 28)") == (scheme == "dark")
        run.ended = True
        await dashboard.end()
        await page.until("document.getElementById('state').textContent.startsWith('finished')")
        assert page.complaints == []
