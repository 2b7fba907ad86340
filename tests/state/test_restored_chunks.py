"""A job's state keeps its rows through any sequence of checkpoints and rescaled restores."""

from random import Random

import pyarrow as pa
import pytest

from laminar.flow.operators.row_buffer import RowBuffer
from laminar.partition.hash_partitioner import HashPartitioner
from laminar.state import chunks, row_log
from laminar.state.keyed_state import KeyedState
from laminar.state.snapshot import AssignedParts
from laminar.testing.faulty_store import FaultyStore

VNODES = 8
PARTITIONER = HashPartitioner(["key"], ["node"], VNODES)


def assigned(checkpoint, vnodes):
    shares = ((refs, sorted({*held} & {*vnodes}), VNODES) for refs, held in checkpoint)
    parts = AssignedParts(part for part in shares if part[0] and part[1])
    parts.held_by = id
    return parts


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(6))
@pytest.mark.slow
def test_rescaling_loses_and_resurrects_nothing(seed, monkeypatch):
    for module in (chunks, row_log):
        monkeypatch.setattr(module, "BLOCK_BYTES", 256)
    monkeypatch.setattr(chunks, "SORTED_BYTES", 512)
    rng, store, checkpoint, values, logged = Random(seed), FaultyStore(Random(1)), {}, {}, []
    for epoch in range(6):
        workers, previous = rng.randint(1, 3), checkpoint
        checkpoint, found, found_logged = {"state": [], "log": []}, {}, []
        for worker in range(workers):
            vnodes, state, log = (
                range(worker, VNODES, workers),
                KeyedState(["key"]),
                RowBuffer(["key"], None),
            )
            state.restore(assigned(previous.get("state", ()), vnodes), store)
            log.restore(assigned(previous.get("log", ()), vnodes), store)
            for step in range(rng.randint(1, 3)):
                rows = pa.record_batch(
                    {"key": rng.sample(range(200), 60), "at": [9 * epoch + step] * 60}
                )
                rows = rows.filter([it in vnodes for it in PARTITIONER.vnodes(rows)])
                state.put(rows[5:])
                state.delete(rows[:5])
                log.add(rows)
                logged += (pairs := list(zip(*rows.to_pydict().values(), strict=True)))
                values |= dict(pairs[5:]) | dict.fromkeys(key for key, _ in pairs[:5])
                prefix = f"{epoch}-{worker}-{step}"
                refs = (
                    state.capture().write(store, prefix),
                    log.capture().write(store, f"{prefix}-log"),
                )
            checkpoint["state"].append((refs[0], vnodes))
            checkpoint["log"].append((refs[1], vnodes))
            found |= zip(*state.rows().to_pydict().values(), strict=True)
            found_logged += [tuple(row.values()) for it in log.batches() for row in it.to_pylist()]
        assert found == {key: at for key, at in values.items() if at is not None}
        assert sorted(found_logged, key=lambda it: it[0]) == sorted(logged)
        needed = {ref.name for lists in checkpoint.values() for refs, _ in lists for ref in refs}
        for name in set(store.names("")) - needed:
            store.delete(name)


def test_the_first_checkpoint_after_a_restore_stores_only_what_changed():
    store, state = FaultyStore(Random(1)), KeyedState(["key"])
    state.put(pa.record_batch({"key": range(1000)}))
    before = state.capture().write(store, "first")
    state = KeyedState(["key"])
    state.restore(assigned([(before, range(VNODES))], range(VNODES)), store)
    state.put(pa.record_batch({"key": [1000]}))
    *kept, new = state.capture().write(store, "second")
    assert (kept, new.rows) == (before, 1)
