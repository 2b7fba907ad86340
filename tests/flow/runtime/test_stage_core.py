"""Stages restored from checkpoints whose watermarks are ahead of what was processed."""

from collections import Counter

import numpy as np
import pyarrow as pa
import pytest

from laminar import flow
from laminar.flow.execution_plan import make_plan
from laminar.flow.operators.times import END_OF_TIME, timestamps
from laminar.flow.runtime.source_positions import SavedPositions
from laminar.flow.runtime.stage_core import restore_stages
from tests.flow.operators.harness import OUT, rows

SOURCE = flow.read(flow.batches(iter))


def restored(stream, watermark):
    plan = make_plan(stream.write(OUT))
    saved = SavedPositions(plan, {"0/0": {"at": 1, "time": watermark}})
    return restore_stages(plan, saved, lambda _, empty: empty, Counter())


def test_a_join_waits_for_rows_in_flight_although_its_sources_had_ended():
    (join,) = restored(SOURCE.key_by("key").join(SOURCE.key_by("key")), END_OF_TIME)
    assert [join.advance(link, END_OF_TIME) for link in join.stage.inputs] == [False, True]


def test_windows_that_an_old_checkpoint_had_not_emitted_are_not_late_downstream():
    counts = SOURCE.event_time("at").key_by("key").window(10).aggregate(n="count")
    _, second = restored(counts.key_by("window").window().aggregate(keys="count"), 60_000_000)
    (link,) = second.stage.inputs
    assert list(second.process(link, rows(("a", 0)).rename_columns(["key", "window"]))) == []
    assert second.advance(link, 60_000_000)
    assert [batch["keys"].to_pylist() for _, batch in second.fire()] == [[1]]


@pytest.mark.parametrize("step", ["fold", "any order", "upsert"])
def test_rows_that_waited_in_flow_plan_8_are_emitted_in_the_order_of_their_own_times(step):
    def restore(name, empty):
        if name.endswith("held-log"):
            latest = np.array([9, 9, 9]) * 10**6
            held = rows(("a", 9), ("a", 5), ("a", 7)).append_column("#position", pa.array(latest))
            empty.load(held.append_column("#due", timestamps(latest)))
        return empty

    timed = SOURCE.event_time("at", lateness=5)
    job = timed.write(flow.database("t.db", "t", key="key"))
    if step != "upsert":
        keyed = (timed if step == "fold" else timed.any_order()).key_by("key")
        job = keyed.fold(lambda _, batch: batch, {}).write(OUT)
    plan = make_plan(job)
    (core,) = restore_stages(plan, SavedPositions(plan, {}), restore, Counter())
    emitted = list(core.start())
    assert core.advance(core.stage.inputs[0], 7 * 10**6)
    emitted += core.fire()
    found = pa.concat_batches([batch for _, batch in emitted])
    assert found == rows(("a", 5), ("a", 7), ("a", 9))[: 2 if step == "fold" else 3]
