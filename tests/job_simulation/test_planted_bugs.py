"""The simulator detects known bugs of other systems when they are planted in this one."""

import pytest

from laminar.checkpoint.epoch import JobEpoch
from laminar.checkpoint.exchange import JobExchange
from laminar.checkpoint.participant import Participant
from laminar.checkpoint.participant_driver import ParticipantDriver
from laminar.shuffle.aligner import BarrierAligner
from laminar.testing.simulation import SimulationHungError
from tests.job_simulation.world import Violation, run_seed
from tests.simulation.test_planted_bugs import plant

BUGS = {
    "the state is captured before all inputs have delivered the barrier": (
        (BarrierAligner._complete, "< len(self._live)", "< len(self._live) - 1"),
        0,
    ),
    "output is published before the decision": (
        (
            ParticipantDriver.commit,
            "committed = self._orders.committed",
            "committed = max(self._orders.begun, default=0)",
        ),
        1,
    ),
    "barriers are awaited from a node that sends none": (
        (
            JobEpoch.exchange,
            "sources = partitioner.nodes if",
            "sources = (*partitioner.nodes, 'x') if",
        ),
        22,
    ),
    "rows that a barrier has overtaken are not saved": (
        (JobExchange._overtake, "if batches:", "if not batches:"),
        4,
    ),
    "a commit whose renames were lost is not repeated": (
        (Participant.__init__, "for data in left", "for data in ()"),
        7,
    ),
    "a checkpoint is decided before the previous one is committed": (
        (Participant.whole, "transaction.checkpoint < checkpoint", "False"),
        23,
    ),
    "a checkpoint is decided before restored transactions are committed": (
        (
            Participant.whole,
            "transaction.checkpoint < checkpoint",
            "NONE < transaction.checkpoint < checkpoint",
        ),
        73,
    ),
}
"""Each with a seed that finds it."""


def is_found(seed, run=run_seed):
    try:
        run(seed)
    except (Violation, SimulationHungError):
        return True
    except BaseExceptionGroup as group:
        return group.subgroup(Violation) is not None
    return False


@pytest.mark.sampled
@pytest.mark.parametrize(("place", "seed"), BUGS.values(), ids=BUGS.keys())
@pytest.mark.slow
def test_a_planted_bug_is_found(monkeypatch, place, seed):
    plant(monkeypatch, *place)
    assert is_found(seed)
