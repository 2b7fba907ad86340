"""Runs a history in a new world."""

from tests.histories.batch_scenario import BatchScenario
from tests.histories.keyed_scenario import KeyedScenario
from tests.histories.stream_scenario import StreamScenario
from tests.histories.world import World


def run_history(history, launcher, minio=None, trace=print, postgres=None):
    """Returns what the history has covered. Raises ``Violation``."""
    target = history.target
    trace(repr(target))
    kind = StreamScenario if history.is_stream else BatchScenario
    with World(target, launcher, minio, postgres) as world:
        scenario = (KeyedScenario if target.has_key else kind)(world, trace)
        for step in history.steps:
            scenario.execute(step)
    output = f"keyed {target.format}" if target.has_key else target.format
    return {*scenario.fired, f"{output} in a {'bucket' if target.in_bucket else 'folder'}"}
