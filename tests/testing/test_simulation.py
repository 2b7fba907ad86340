"""The simulation runner: determinism, virtual time and hang detection."""

import subprocess
import sys

import anyio
import pytest
from anyio.lowlevel import checkpoint

from laminar import Barrier, CheckpointBarrier, ShuffleConfig, ShuffleReceiver, ShuffleSender
from laminar.testing.simulation import SimulationHungError, simulate


async def race(simulation):
    """Tasks whose order only the scheduler determines."""
    order = []

    async def runner(number):
        for _ in range(5):
            await checkpoint()
            order.append(number)
            simulation.trace.record("ran", number)
        await anyio.sleep(simulation.rng.random())
        simulation.trace.record("slept", number)

    async with anyio.create_task_group() as tasks:
        for number in range(8):
            tasks.start_soon(runner, number)
    return order


def test_a_run_is_determined_by_its_seed():
    first, second, other = simulate(7, race), simulate(7, race), simulate(8, race)
    assert first == second
    assert first.result != other.result
    assert first.digest != other.digest


def test_an_encrypted_run_is_determined_by_its_seed():
    async def scenario(simulation):
        host, config = simulation.network.host, ShuffleConfig(keys=(bytes(32),))
        options = {"config": config, "rng": simulation.rng, "incarnation": 1}
        async with (
            ShuffleReceiver("b", "b:1", network=host("b"), **options) as receiver,
            ShuffleSender("a", network=host("a"), **options) as sender,
        ):
            sender.register_peer("b", receiver.local_addr)
            await sender.send_to("b", Barrier(CheckpointBarrier(1)))
            return await receiver.recv()

    assert simulate(7, scenario) == simulate(7, scenario)


def test_sleep_advances_virtual_time():
    async def scenario(simulation):
        await anyio.sleep(80_000)
        return anyio.current_time()

    outcome = simulate(1, scenario, limit_s=90_000)
    assert outcome.result == outcome.virtual_s == 80_000


@pytest.mark.parametrize(
    "scenario",
    [
        lambda simulation: anyio.sleep_forever(),
        lambda simulation: anyio.Event().wait(),
        lambda simulation: _spin(),
    ],
    ids=["sleeps", "waits", "spins"],
)
def test_a_hang_is_reported_with_its_seed(scenario):
    with pytest.raises(SimulationHungError) as caught:
        simulate(42, scenario, turns_max=1000)
    assert "seed 42" in caught.value.__notes__[0]


async def _spin():
    while True:
        await checkpoint()


def test_an_error_has_the_seed_and_the_trace_as_notes():
    async def scenario(simulation):
        simulation.trace.record("the", "last", "words")
        raise ValueError("broken")

    with pytest.raises(ValueError, match="broken") as caught:
        simulate(42, scenario)
    assert "seed 42" in caught.value.__notes__[0]
    assert "the last words" in caught.value.__notes__[1]


def test_the_trio_scheduler_is_restored():
    from trio._core import _run

    before = (_run._ALLOW_DETERMINISTIC_SCHEDULING, _run._r.getstate())
    simulate(1, race)
    assert (_run._ALLOW_DETERMINISTIC_SCHEDULING, _run._r.getstate()) == before


WITHOUT_TRIO = """
import sys
sys.modules["trio"] = None
from laminar.errors import ConfigError
from laminar.testing.simulation import simulate
try:
    simulate(1, None)
except ConfigError as error:
    print(error)
"""


@pytest.mark.slow
def test_without_trio_the_error_names_the_extra():
    done = subprocess.run(
        [sys.executable, "-c", WITHOUT_TRIO], capture_output=True, text=True, check=True
    )
    assert "pip install 'trio" in done.stdout
