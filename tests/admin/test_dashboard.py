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
from tests.admin.clients import config_of, get_error, served_node
from tests.admin.fake_run import Run, served
from tests.wiring import limited, numbered

HTML = {"Accept": "text/html,application/xhtml+xml,*/*;q=0.8"}


async def send_forever(node, to):
    while True:
        await node.sender.send_to(to, Data(numbered(0, 100_000), "orders"))


@asynccontextmanager
async def backpressured_pair():
    """Node a sends to b, which never receives. Yields the admin server of each."""
    async with Node(config_of("a")) as a, Node(config_of("b", a.local_addr)) as b:
        await a.ready(2)
        async with (
            Admin(a, "127.0.0.1:0") as of_a,
            Admin(b, "127.0.0.1:0") as of_b,
            anyio.create_task_group() as tasks,
        ):
            tasks.start_soon(send_forever, a, "b")
            try:
                yield of_a, of_b
            finally:
                tasks.cancel_scope.cancel()
                while b.receiver.drain_available():  # or it could not leave gracefully
                    pass


@pytest.mark.slow
@limited
async def test_both_ends_report_backpressure():
    async with backpressured_pair() as servers:
        for server in servers:
            async with AdminClient(server.local_addr) as client, client.watch("/events") as events:
                async for overview in events:
                    if overview["waits"] and overview["waits"][0]["share"] > 0.5:
                        break
            wait = overview["waits"][0]
            assert (wait["who"], wait["whom"]) == ("a", "b")
            assert overview["findings"][0].startswith("b (")


@limited
async def test_browsers_get_a_page_that_loads_nothing_from_elsewhere():
    async with served_node() as (_, client), client.get("/", headers=HTML) as response:
        text = await response.text()
        assert (response.status, response.content_type) == (200, "text/html")
        assert response.headers["Referrer-Policy"] == "no-referrer"  # the URL has the token
        policy = response.headers["Content-Security-Policy"]
    assert policy.startswith("default-src 'none'; ")
    assert "; script-src 'sha256-" in policy
    assert "unsafe" not in policy
    assert "http" not in text.replace("http://www.w3.org/2000/svg", "")


@limited
async def test_events_use_the_event_stream_format():
    async with served_node() as (_, client), client.get("/events") as response:
        assert response.content_type == "text/event-stream"
        event, end = await response.content.readline(), await response.content.readline()
    assert json.loads(event.removeprefix(b"data: "))["headline"]["title"] == "node a"
    assert end == b"\n"


@limited
async def test_events_refuse_a_foreign_host_header():
    async with served_node() as (_, client):
        error = await get_error(client, "/events", 403, headers={"Host": "evil.example"})
        assert "Host header" in error


@limited
async def test_events_fail_for_a_node_that_is_not_running():
    async with (
        Admin(Node(config_of("a")), "127.0.0.1:0") as admin,
        AdminClient(admin.local_addr) as client,
    ):
        with pytest.raises(Exception, match="async with"):
            async with client.watch("/events"):
                pass


@limited
async def test_watcher_receives_the_final_state():
    run, seen = Run(), []
    async with (
        served(run) as (dashboard, server),
        AdminClient(server.local_addr) as client,
        client.watch("/events") as events,
    ):
        seen.append((await anext(events))["headline"]["state"])
        run.ended = True
        await dashboard.end()
        seen += [overview["headline"]["state"] async for overview in events]
    assert seen == ["shuffling", "finished"]


@browser.missing
@limited
@pytest.mark.parametrize("anyio_backend", ["asyncio"])
@pytest.mark.parametrize(("width", "scheme"), [(1200, "light"), (360, "dark")])
@pytest.mark.slow
async def test_the_page_in_a_browser(width, scheme, tmp_path):
    run = Run()
    async with served(run) as (dashboard, server), browser.browser() as page:
        await page.open(server.url, width=width, scheme=scheme)
        await page.until("document.querySelector('.chart')")
        text = await page.evaluate("document.body.innerText")
        for part in (Run.EVIL, "50% read · 25% written", "3.0 MiB", "Rows in 5 partitions"):
            assert part in text
        assert "is the bottleneck" in text
        assert "partition 2 has 69% of all rows" in text
        assert await page.evaluate("document.querySelectorAll('.graph > path').length") == 1
        bars = "[...document.querySelectorAll('.lanes rect')].map(it => it.classList[0])"
        assert await page.evaluate(bars) == ["finished", "failed", "retry"]
        assert "retry: 1" in text
        assert await page.evaluate("document.querySelectorAll('img').length") == 0
        assert await page.evaluate("document.documentElement.scrollWidth") <= width
        dark = await page.evaluate("getComputedStyle(document.body).backgroundColor")
        assert (dark == "rgb(17, 21, 28)") == (scheme == "dark")
        run.ended = True
        await dashboard.end()
        await page.until("document.getElementById('state').textContent.startsWith('finished')")
        assert page.errors == []


@browser.missing
@limited
@pytest.mark.parametrize("anyio_backend", ["asyncio"])
@pytest.mark.slow
async def test_the_link_of_a_node_survives_a_reload_and_stores_nothing_in_the_browser():
    async with (
        Node(config_of("a")) as node,
        Admin(node, "127.0.0.1:0") as admin,
        browser.browser() as page,
    ):
        await page.open(admin.url)
        await page.until("document.title === 'node a'")
        await page.evaluate("window.isOld = true")
        await page.call("Page.reload")
        while await page.evaluate("window.isOld"):
            pass
        await page.until("document.title === 'node a'")
        assert (await page.call("Network.getCookies"))["cookies"] == []
        assert await page.evaluate("localStorage.length + sessionStorage.length") == 0
        assert page.errors == []
        await page.open(f"http://{admin.local_addr}/")
        await page.until("document.body?.innerText.includes('laminar keys link')")
