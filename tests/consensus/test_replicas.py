"""Linearizability of registers on three voter processes under faults."""

from random import Random

import pytest

from tests.consensus.replicas import FAULTS, NAMES, Replicas
from tests.hosts.lan import Lan, missing

pytestmark = missing
ROUNDS = 200


@pytest.mark.slow
def test_no_acknowledged_write_is_lost_under_single_node_faults(tmp_path):
    with Lan(*NAMES) as lan, Replicas(lan, tmp_path, Random(1)) as replicas:
        for fault in FAULTS:
            replicas.inject(fault)
        replicas.check()


@pytest.mark.nightly
@pytest.mark.timeout(3600)
def test_no_acknowledged_write_is_lost_in_hundreds_of_rounds(tmp_path):
    rng = Random(2)
    with Lan(*NAMES) as lan, Replicas(lan, tmp_path, rng) as replicas:
        for _ in range(ROUNDS):
            replicas.inject(rng.choice([*FAULTS, Replicas.all_killed]))
        replicas.check()
