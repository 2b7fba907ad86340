"""Runs a history in a new world."""

from tests.histories.batch_scenario import BatchScenario
from tests.histories.stream_scenario import StreamScenario
from tests.histories.world import World


def run_history(history, launcher, minio=None, trace=print):
    """Returns what the history has covered. Raises ``Violation``."""
    target = history.target
    trace(repr(target))
    with World(target, launcher, minio) as world:
        scenario = (StreamScenario if history.is_stream else BatchScenario)(world, trace)
        for step in history.steps:
            scenario.execute(step)
    return {*scenario.fired, f"{target.format} in a {'bucket' if target.in_bucket else 'folder'}"}
