"""Invariant: after any history, readers see what the successful runs would have published."""

from dataclasses import replace
from itertools import count
from random import Random

import pytest

from tests.flow.staging.targets import needs_postgres
from tests.histories.plan import history_of, is_staged, staged_history, uses_bucket
from tests.histories.steps import (
    BatchJob,
    Change,
    Fault,
    FinishAll,
    History,
    Start,
    StreamJob,
    Target,
)
from tests.inputs.test_object_storage import pytestmark as needs_minio

LOCAL_SEEDS = [seed for seed in range(18) if not (uses_bucket(seed) or is_staged(seed))]
BUCKET_SEEDS = [seed for seed in range(24) if uses_bucket(seed)]

MAP = BatchJob("map", "overwrite", resume=True)
LOAD_NEW_FILE = Change("add_file"), Start(StreamJob())


@pytest.mark.sampled
@pytest.mark.parametrize(
    "seed",
    [
        *(pytest.param(seed, marks=pytest.mark.slow) for seed in LOCAL_SEEDS),
        *(pytest.param(seed, marks=needs_minio) for seed in BUCKET_SEEDS),
    ],
)
def test_generated_history(check, seed):
    check(history_of(seed))


@pytest.mark.sampled
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize(
    "target",
    [
        pytest.param(Target("delta", is_partitioned=True, has_key=True), marks=pytest.mark.slow),
        pytest.param(Target("sqlite", has_key=True), marks=pytest.mark.slow),
        pytest.param(Target("function"), marks=pytest.mark.slow),
        pytest.param(Target("postgres", has_key=True), marks=needs_postgres),
        pytest.param(Target("postgres"), marks=needs_postgres),
    ],
    ids=repr,
)
def test_generated_history_of_a_staged_sink(check, target, seed):
    check(staged_history(target, Random(f"{target} {seed}")))


@pytest.mark.nightly
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("action", ["pause", "kill", "fail"])
@pytest.mark.parametrize(
    ("target", "mode"),
    [
        pytest.param(Target(in_bucket=True), "overwrite", id="bucket", marks=needs_minio),
        pytest.param(Target(has_sibling=True), "append", id="folder"),
        pytest.param(Target("delta"), "append", id="delta"),
    ],
)
def test_a_second_try_follows_a_fault_at_each_operation_of_the_commit(check, target, mode, action):
    first = replace(MAP, mode=mode, partitions=2)
    job = replace(first, version=1)
    for index in count():
        steps = [Start(first), Start(job, Fault(action, "publish", index)), Start(job), FinishAll()]
        if f"{action} at publish" not in check(History(target, steps)):
            break
    assert index > 0


@pytest.mark.parametrize("target", [pytest.param(Target(in_bucket=True), marks=needs_minio)])
def test_overlapping_tries_keep_the_published_files(check, target):
    steps = [Start(MAP, Fault("pause", "call", 2)), Start(MAP, Fault("pause", "call", 1))]
    assert "overlap" in check(History(target, [*steps, FinishAll(), Start(MAP)]))


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["random shuffle", "map batches"])
def test_a_job_without_a_key_is_killed_and_resumed(check, kind):
    job = BatchJob(kind, "overwrite", resume=True)
    killed = Start(job, Fault("kill", "saved", 1))
    steps = [killed, Start(job), killed, Change("change_input", 2), Start(job)]
    assert "kill at saved" in check(History(Target(), steps))


@pytest.mark.slow
def test_tuesday_does_not_resume_the_failed_rerun_of_monday(check):
    monday = replace(MAP, mode="replace written", day_from="argv")
    tuesday = replace(monday, day="tue")
    steps = [Start(monday), Start(monday, Fault("fail", "call", 2)), Start(tuesday)]
    assert "fail at call" in check(History(Target(is_partitioned=True), steps))


@pytest.mark.slow
def test_the_files_of_a_failed_map_are_invisible_to_globs(check):
    steps = [Start(MAP), Start(MAP, Fault("fail", "call", 2))]
    assert "fail at call" in check(History(Target(has_sibling=True), steps))


@pytest.mark.slow
def test_a_restored_store_loses_no_rows_of_a_delta_table(check):
    steps = [*LOAD_NEW_FILE, Change("back_up_store"), *LOAD_NEW_FILE, *LOAD_NEW_FILE]
    steps += [Change("restore_store"), *LOAD_NEW_FILE, Start(StreamJob(allow_duplicates=True))]
    check(History(Target("delta"), steps))


@pytest.mark.slow
@pytest.mark.parametrize(
    "target", [Target(), pytest.param(Target(in_bucket=True), marks=needs_minio)]
)
@pytest.mark.parametrize("change", ["grow_file", "move_file"])
def test_a_changed_file_does_not_repeat_its_rows(check, change, target):
    check(History(target, [*LOAD_NEW_FILE, Change(change, 0), Start(StreamJob())]))


@pytest.mark.parametrize("target", [pytest.param(Target(in_bucket=True), marks=needs_minio)])
def test_a_hidden_object_does_not_repeat_its_rows(check, target):
    steps = [Change("hide_file", 0), Start(StreamJob()), Change("reveal_file"), Start(StreamJob())]
    check(History(target, [*LOAD_NEW_FILE, *steps]))


@pytest.mark.slow
def test_a_changed_type_does_not_round_the_values_of_a_parquet_sink(check):
    steps = [*LOAD_NEW_FILE, Change("add_file"), Start(StreamJob(has_fractions=True))]
    check(History(Target(), [*steps, Start(StreamJob())]))
