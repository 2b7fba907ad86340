"""A contract violation is reported with the name of its check."""

from contextlib import asynccontextmanager

import anyio
import pytest

from laminar.testing.contract import expect, hold_to
from tests.wiring import limited


@asynccontextmanager
async def subject(log):
    log.append("made")
    yield 7
    log.append("torn down")


@limited
async def test_a_passing_check_runs_once_on_a_fresh_subject():
    log = []

    async def holds(made):
        log.append(made)

    await hold_to(holds, subject(log), 5)
    assert log == ["made", 7, "torn down"]


@limited
async def test_a_check_that_times_out_fails():
    async def never_returns(made):
        await anyio.sleep_forever()

    with pytest.raises(AssertionError, match=r"never_returns: timed out after 0.01 s"):
        await hold_to(never_returns, subject([]), 0.01)


@limited
async def test_a_failure_names_its_check():
    async def is_eight(made):
        expect(made, 8)

    with pytest.raises(AssertionError, match="expected 8, got 7") as caught:
        await hold_to(is_eight, subject([]), 5)
    assert caught.value.__notes__ == ["in is_eight"]
