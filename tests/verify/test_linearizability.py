"""Client histories under faults, checked by porcupine."""

import json
import shutil
import subprocess
from collections import Counter, defaultdict
from contextlib import suppress
from dataclasses import asdict, replace
from math import inf
from pathlib import Path
from random import Random

import pytest

from laminar.consensus.leadership import Leadership
from tests.consensus.replicas import FAULTS, NAMES, Replicas
from tests.consensus_simulation.ledger import Violation
from tests.consensus_simulation.plan import Plan
from tests.hosts.lan import Lan, missing
from tests.simulation.test_planted_bugs import plant

pytestmark = [
    pytest.mark.nightly,
    pytest.mark.timeout(900),
    pytest.mark.skipif(
        shutil.which("go") is None,
        reason="NOT TESTED WITH porcupine: no `go` on the path (https://go.dev/dl)",
    ),
]

CHECKER = Path(__file__).parent / "linearizability"
SEEDS = 500
ROUNDS = 30


def reduced(history):
    """An equivalent history for linearizability, with fewer orders to try.

    A write took effect by the time a read of its value ended; one that was neither acknowledged nor
    read is dropped. An unread write can be ordered just before any write within its interval, and a
    read just after any operation on its value within its interval.
    """
    read = defaultdict(lambda: inf)
    for each in history:
        if not each.writes:
            read[each.value] = min(read[each.value], each.ended)
    ended = [
        replace(it, ended=min(it.ended, read[it.value])) if it.writes else it for it in history
    ]
    kept = []
    for each in sorted(ended, key=lambda it: it.ended - it.began):
        within = [it for it in kept if each.began <= it.began and it.ended <= each.ended]
        if each.writes:
            fits = read[each.value] == inf and any(it.writes for it in within)
        else:
            fits = any(it.value == each.value for it in within)
        if each.ended < inf and not fits:
            kept.append(each)
    return kept


def check_histories(file, histories):
    """The verdict on ``histories``, by key: ``Ok``, ``Illegal`` or ``Unknown``."""
    with file.open("w") as lines:
        for key, history in histories.items():
            operations = reduced(history)
            reads = Counter(each.value for each in operations if not each.writes)
            for each in operations:
                line = {"key": str(key), **asdict(each), "reads": reads[each.value]}
                lines.write(json.dumps(line) + "\n")
    command = ["go", "run", ".", str(file)]
    result = subprocess.run(command, cwd=CHECKER, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stderr
    return result.stdout.split()[-1]


def simulate(seed):
    """The client history of a simulated run."""
    plan = Plan(seed)
    with suppress(Violation):  # porcupine gives the verdict here
        plan.run()
    return plan.world.ledger.operations


def test_simulated_histories_are_linearizable(tmp_path):
    assert (
        check_histories(tmp_path / "history", {seed: simulate(seed) for seed in range(SEEDS)})
        == "Ok"
    )


def test_a_stale_read_is_found(tmp_path, monkeypatch):
    plant(monkeypatch, Leadership._confirm, "self._reads[0][1] <= reached", "True")
    assert (
        check_histories(tmp_path / "history", {seed: simulate(seed) for seed in range(50)})
        == "Illegal"
    )


@missing
def test_histories_of_real_processes_are_linearizable(tmp_path):
    rng = Random(3)
    with Lan(*NAMES) as lan, Replicas(lan, tmp_path, rng) as replicas:
        for _ in range(ROUNDS):
            replicas.inject(rng.choice(FAULTS))
        replicas.check()
    assert check_histories(tmp_path / "history", replicas.histories) == "Ok"
