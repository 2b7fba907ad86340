"""The simulator detects known bugs of other systems when they are planted in this one."""

import pytest

from laminar.consensus.leadership import Leadership
from laminar.consensus.memory_log import MemoryLog
from laminar.consensus.replica import Replica
from laminar.metadata.state import MetadataState
from laminar.storage.local.append_log import AppendLog
from tests.consensus_simulation.plan import Violation, run_seed
from tests.simulation.test_planted_bugs import plant

SEEDS = 1000
"""Each bug is found within this many seeds."""

BUGS = {
    "a vote is sent before it is on disk": (
        223,
        [
            (Replica._release, "self._held[0][0] <= self._written", "True"),
        ],
    ),
    "votes survive a new term": (
        2,
        [
            (
                Replica._campaign,
                "self._trial, self._votes = Role.CANDIDATE, None, trial, {}",
                "self._trial = Role.CANDIDATE, None, trial",
            ),
            (Replica._count, "reply.granted and reply.term != self.term + self._trial", "False"),
        ],
    ),
    "a replica forgets for whom it voted": (
        43,
        [
            (Replica._consider, "self._vote in (None, candidate)", "True"),
        ],
    ),
    "several voters are added or removed at once": (
        0,
        [
            (Replica.change_membership, "check_change(self.log.membership, membership)", "pass"),
        ],
    ),
    "a change of the membership does not wait for the last one": (
        0,
        [
            (
                Replica.change_membership,
                "self.commit < max(self.log.membership_index, leadership.first_index)",
                "False",
            ),
        ],
    ),
    "a leader that was replaced still commits": (
        0,
        [
            (
                Replica.receive,
                "if message.term < self.term:",
                """if isinstance(message, AppendRequest): self.term = message.term
    if message.term < self.term:""",
            ),
        ],
    ),
    "a leader that was paused serves a read": (
        0,
        [
            (Leadership._confirm, "self._reads[0][1] <= reached", "True"),
        ],
    ),
    "a new leader reads before it knows what is committed": (
        59,
        [
            (Leadership.read, "max(commit, self.first_index)", "commit"),
        ],
    ),
    "corruption is mistaken for a torn tail": (
        120,
        [
            (AppendLog._scan, "end < synced", "end < synced and not records"),
        ],
    ),
    "entries are acknowledged before they are on disk": (
        13,
        [
            (AppendLog.append, "self._disk.sync(self._name)", "pass"),
        ],
    ),
    "a removed voter stops campaigning before its removal is committed": (
        401,
        [
            (MemoryLog.is_electable, "index <= commit", "True"),
        ],
    ),
    "a retried transaction is applied twice": (
        32,
        [
            (MetadataState._once, "result is None", "True"),
        ],
    ),
    "a snapshot continues the transfer of another leader": (
        15,
        [
            (Replica._receive_part, "or request.offset == 0", ""),
        ],
    ),
}
"""Each with a seed that finds it; others are tried when it does not any more."""


def finds(seed):
    """Whether ``seed`` violates an invariant."""
    try:
        run_seed(seed)
    except Violation:
        return True
    return False


@pytest.mark.sampled
@pytest.mark.parametrize(("hint", "places"), BUGS.values(), ids=BUGS.keys())
@pytest.mark.slow
def test_a_planted_bug_is_found(monkeypatch, hint, places):
    for place in places:
        plant(monkeypatch, *place)
    assert finds(hint) or any(map(finds, range(SEEDS)))
