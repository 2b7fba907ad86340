"""The task scheduler in its simulator: generated faults, and what each kind of fault costs."""

from collections import Counter

import pytest

from laminar.batch.scheduling.orders import Complete, GiveUp, Run
from laminar.batch.scheduling.retries import CRASHES_MAX, SETBACKS_MAX
from laminar.batch.scheduling.scheduler import Scheduler
from laminar.batch.scheduling.stages import Input, StageSpec, TaskId, TaskSpec
from laminar.batch.scheduling.workers import FLUSHES_MAX
from tests.task_simulation.plan import FAULTS, Job, Plan, merged
from tests.task_simulation.world import World, run_seed

EVENTS = {"Cancel", "Copy", "Drop", "Exclude", "GiveUp", "Retire", "failed read", "failed copy"}
EVENTS |= {"flushing"}


def chain(*sizes, exclusive=False, **options):
    """Stages with these numbers of tasks, each of which reads all of the one before."""
    stages = []
    for number, size in enumerate(sizes):
        inputs = (Input(number - 1, range(sizes[number - 1])),) if number else ()
        is_last = number == len(sizes) - 1
        stages.append(StageSpec([TaskSpec(1, inputs)] * size, is_last, is_last and exclusive))
    return Job(stages, **options)


def run(job, slots, faults=(), rolling=False):
    return World(Plan([job], slots, list(faults), rolling)).run()


def starts(world):
    return [details[0] for _, kind, *details in world.trace if kind == "Run"]


@pytest.mark.slow
def test_generated_faults_break_no_invariant():
    fired = Counter()
    for seed in range(100):
        fired.update(run_seed(seed).fired.keys())
    assert fired.keys() >= {*FAULTS, *EVENTS}


def test_a_seed_determines_the_run():
    assert repr(run_seed(3).trace) == repr(run_seed(3).trace)


def test_an_undisturbed_job_runs_each_task_once_and_large_ones_first():
    sizes = [1, 4, 2, 8]
    world = run(Job([StageSpec([TaskSpec(size) for size in sizes], True)]), [1])
    assert [order.task.task for order in starts(world)] == [3, 1, 2, 0]


def test_a_loss_reruns_only_what_the_lost_worker_held():
    world = run(chain(16, 16, 16), [1] * 4, [(10, "reclaim")])
    runs = Counter(order.task for order in starts(world))
    by_stage = Counter(task.stage for task, count in runs.items() if count > 1)
    assert by_stage[0] == by_stage[1] == 4  # the second needs all of the first
    assert by_stage[2] <= 4  # those that were running


def merged_shuffle(tasks, bundles, bands):
    stages = merged(StageSpec([TaskSpec(1)] * tasks), 0, bundles, bands)
    readers = [TaskSpec(1, (Input(1, range(bundles * bands)),))] * tasks
    return Job([*stages, StageSpec(readers, is_durable=True)], merged=frozenset([0]))


def test_merges_run_early_and_where_their_rows_are():
    job = merged_shuffle(96, bundles=12, bands=2)
    workers = {order.task: order.worker for order in starts(run(job, [2] * 4))}
    pairs = [(merge, source) for merge in job.tasks(1) for source in job.inputs(merge)]
    assert sum(workers[merge] == workers[source] for merge, source in pairs) > 0.9 * len(pairs)
    stages = [task.stage for task in workers]
    last_write = max(position for position, stage in enumerate(stages) if stage == 0)
    assert stages[:last_write].count(1) >= 16


def test_a_loss_after_the_merges_costs_its_share_which_all_workers_repeat():
    world = run(merged_shuffle(64, bundles=8, bands=2), [2] * 4, [(14, "reclaim")])
    writes = [order for order in starts(world) if order.task.stage == 0]
    assert len(writes) == 64 + 16
    assert len({order.worker for order in writes[64:]}) >= 3


def test_a_drained_worker_costs_no_task():
    world = World(Plan([chain(16, 16)], [1] * 4, [(5, "drain")]), seed=1).run()
    assert world.fired["Retire"] == 1
    assert world.fired["copied"] == 4
    assert world.work == 32


def test_a_slow_worker_costs_little_more_than_its_share():
    job = chain(24, 24, 24)
    healthy, slowed = run(job, [1] * 4), run(job, [1] * 4, [(0, "slow")])
    assert slowed.clock.now < 1.5 * healthy.clock.now


@pytest.mark.parametrize("exclusive", [False, True])
def test_only_a_task_without_side_effects_gets_a_second_attempt(exclusive):
    world = run(chain(4, exclusive=exclusive), [1] * 4, [(0, "slow")])
    assert world.work == 4 + (not exclusive)


def test_a_job_outlives_many_generations_of_workers():
    faults = [(4 * number, "reclaim") for number in range(1, 40)]
    world = run(chain(6, 100), [1] * 4, faults, rolling=True)
    assert isinstance(world.outcomes[0], Complete)
    assert world.fired["lost"] > SETBACKS_MAX


def test_a_task_that_kills_its_workers_is_named_among_its_neighbours():
    world = run(chain(4, 12, poison=TaskId(1, 2)), [4, 4])
    [outcome] = world.outcomes
    assert outcome == GiveUp(TaskId(1, 2), CRASHES_MAX, True, outcome.reason)
    assert outcome.reason.endswith("is lost")


def test_a_task_that_never_gets_its_input_ends_the_job():
    scheduler, job = Scheduler(), chain(1, 1)
    scheduler.worker_arrived("w", 1)
    for number, stage in enumerate(job.stages):
        scheduler.add_stage(number, stage)
    for _ in range(SETBACKS_MAX):
        write = scheduler.orders(0)[-1]
        scheduler.attempt_finished(write.attempt, write.attempt, "rows", 0)
        read = scheduler.orders(0)[0]
        scheduler.outputs_lost([write.attempt], "the link is blocked")
        assert scheduler.attempt_failed(read.attempt, "its input is lost")
    assert scheduler.orders(0)[-1] == GiveUp(TaskId(0, 0), 10, False, "the link is blocked")


def test_a_full_disk_loses_its_consumed_outputs_before_its_worker_is_excluded():
    scheduler, job = Scheduler(), chain(1, 1, 1)
    scheduler.worker_arrived("w", 1)
    for number in range(2):
        scheduler.add_stage(number, job.stages[number])
        [order] = scheduler.orders(0)
        scheduler.attempt_finished(order.attempt, f"output {number}", None, 0)
        scheduler.orders(0)
    scheduler.add_stage(2, job.stages[2])
    scheduler.release(0)
    scheduler.release(1)
    scheduler.disk_full(scheduler.orders(0)[0].attempt, "no space")
    drop, retry = scheduler.orders(0)
    assert (drop.output, retry.task) == ("output 0", TaskId(2, 0))
    scheduler.disk_full(retry.attempt, "no space")
    [exclusion] = scheduler.orders(0)
    assert (exclusion.worker, scheduler.usable_workers) == ("w", 0)
    scheduler.end_job()
    assert scheduler.usable_workers == 1


def test_a_stage_cannot_read_one_that_was_released():
    scheduler, job = Scheduler(), chain(1, 1)
    scheduler.add_stage(0, job.stages[0])
    scheduler.release(0)
    with pytest.raises(ValueError, match="stage 1 reads stage 0, which is not held"):
        scheduler.add_stage(1, job.stages[1])


def test_a_task_that_waits_for_its_cancelled_attempt_delays_no_other():
    scheduler, job = Scheduler(), chain(1, 3, exclusive=True)
    for worker in "ab":
        scheduler.worker_arrived(worker, 1)
    for number, stage in enumerate(job.stages):
        scheduler.add_stage(number, stage)
    scheduler.attempt_finished(scheduler.orders(0)[0].attempt, "first", "some rows", 0)
    slow, failing = scheduler.orders(0)[:2]
    scheduler.outputs_lost(["first"], "lost")
    scheduler.attempt_failed(failing.attempt, "its input is lost")
    scheduler.attempt_finished(scheduler.orders(0)[-1].attempt, "second", "other rows", 0)
    started = []
    for _ in range(2):
        started += [order for order in scheduler.orders(0) if isinstance(order, Run)]
        scheduler.attempt_finished(started[-1].attempt, started[-1].task, None, 0)
    assert {order.task for order in started} == {TaskId(1, n) for n in range(3)} - {slow.task}
    assert scheduler.orders(0) == []
    assert not scheduler.attempt_failed(slow.attempt, "cancelled")
    assert scheduler.orders(0)[0].task == slow.task


def test_attempts_that_wait_for_storage_leave_their_slot_and_share_no_blame():
    scheduler = Scheduler()
    scheduler.worker_arrived("w", 1)
    scheduler.add_stage(0, StageSpec([TaskSpec(1)] * 20, is_durable=True, runs_alone=True))
    started = []
    while orders := scheduler.orders(0):
        started += orders
        scheduler.attempt_flushing(orders[0].attempt)
    assert len(started) == FLUSHES_MAX + 1
    scheduler.attempt_finished(started[0].attempt, "files", None, 0)
    [computing] = scheduler.orders(0)
    scheduler.attempt_finished(started[1].attempt, "more files", None, 0)
    assert scheduler.orders(0) == []
    for number in range(CRASHES_MAX):
        scheduler.worker_lost("w", "crashed", crashed=True)
        scheduler.worker_arrived("w", 1)
        while isinstance(order := scheduler.orders(0)[0], Run) and order.task != computing.task:
            scheduler.attempt_flushing(order.attempt)
        assert isinstance(order, GiveUp) == (number == CRASHES_MAX - 1)
    assert order.task == computing.task


def test_a_second_attempt_may_start_beside_attempts_that_wait_for_storage():
    scheduler = Scheduler()
    for name in "abcd":
        scheduler.worker_arrived(name, 1)
    scheduler.add_stage(0, StageSpec([TaskSpec(1)] * 4, is_durable=True, runs_alone=True))
    *quick, flushing, slow = scheduler.orders(0)
    for order in quick:
        scheduler.attempt_finished(order.attempt, f"files of {order.task}", None, 1)
        scheduler.worker_lost(order.worker, "reclaimed", crashed=False)
    scheduler.attempt_flushing(flushing.attempt)
    started = {(order.task, order.worker) for order in scheduler.orders(100)}
    assert started == {(slow.task, flushing.worker)}


def test_a_task_that_has_raised_waits_for_its_retry_without_a_slot():
    scheduler = Scheduler()
    scheduler.worker_arrived("a", 1)
    scheduler.add_stage(0, StageSpec([TaskSpec(1)] * 2, is_durable=True))
    [first] = scheduler.orders(0)
    scheduler.attempt_raised(first.attempt, retry_at=5)
    [second] = scheduler.orders(1)
    scheduler.attempt_finished(second.attempt, "output", 0, 2)
    assert scheduler.orders(4.9) == []
    assert [order.task for order in scheduler.orders(5)] == [first.task]
