"""The sentence about what limits a streaming job."""

from hypothesis import given
from hypothesis import strategies as st

from laminar.flow.control.step_load import Load, StepLoad, describe_limit

LIGHT, HEAVY = st.floats(0, 0.15), st.floats(0.85, 1)


@st.composite
def jobs(draw, workers_min=1):
    """Up to three sources and five later steps, none of which does or waits for anything."""
    workers, sources = draw(st.integers(workers_min, 5)), draw(st.integers(1, 3))
    steps = []
    for number in range(sources + draw(st.integers(1, 5))):
        loads = [Load(f"w{n}", 100, draw(LIGHT), draw(LIGHT), 0, {}) for n in range(workers)]
        steps.append(StepLoad(f"<{number}>", number < sources, number >= sources, loads))
    return steps


def change(step, workers=slice(None), **fields):
    step.workers[workers] = [load._replace(**fields) for load in step.workers[workers]]


def sources_of(steps):
    return [step for step in steps if step.is_source]


def named(steps):
    return [step for step in steps if step.title in describe_limit(steps)]


@given(jobs(), st.data())
def test_a_saturated_step_is_named_whatever_the_others_wait_for(steps, data):
    slow = data.draw(st.sampled_from(steps))
    for step in steps:
        waiting = data.draw(st.sampled_from(["blocked", "reading"]))
        change(step, **{waiting: data.draw(st.floats(0, 0.85))})
    change(slow, busy=data.draw(HEAVY), blocked=0, reading=0)
    assert describe_limit(steps) == f"Limited by {slow.title}: busy {slow.busy:.0%} of the time."


@given(jobs(), st.data(), st.floats(0, 0.4), st.floats(0.5, 0.85))
def test_a_function_is_named_if_it_takes_most_of_its_step(steps, data, minor, major):
    slow = data.draw(st.sampled_from(steps))
    change(slow, busy=0.9, functions={"parse": minor})
    assert "function" not in describe_limit(steps)
    change(slow, functions={"parse": 0.05, "enrich": major})
    assert describe_limit(steps).startswith(f"Limited by the function enrich in {slow.title}:")


@given(jobs(), st.data(), st.floats(0.2, 0.8))
def test_the_busiest_step_is_named_if_a_source_is_blocked(steps, data, busy):
    slow = data.draw(st.sampled_from([step for step in steps if not step.is_source]))
    change(slow, busy=busy)
    for source in sources_of(steps)[1:]:
        change(source, reading=0.85)
    change(steps[0], blocked=0.6)
    assert named(steps) == [slow]


@given(jobs())
def test_a_blocked_source_without_a_busy_step_waits_for_the_exchange(steps):
    change(steps[0], blocked=0.8)
    assert describe_limit(steps).startswith("Limited by the network or by checkpoints: <0> is")


@given(jobs(), st.data(), st.floats(0, 0.75))
def test_a_slow_source_is_named_before_idle_and_ended_ones(steps, data, busy):
    slow = data.draw(st.sampled_from(sources_of(steps)))
    for source in sources_of(steps):
        change(source, rows_per_s=0, reading=data.draw(st.sampled_from([0, 1])))
    change(slow, slice(1), rows_per_s=3, reading=0.9)
    change(steps[-1], busy=busy)
    limit, _, idle = describe_limit(steps).partition(", and no rows arrive at")
    assert limit.startswith(f"Limited by the input of {slow.title}: waiting for rows")
    for source in sources_of(steps):
        assert (source.title in idle) == (source is not slow and source.reading == 1)


@given(jobs(workers_min=2))
def test_a_worker_without_rows_does_not_make_its_source_wait(steps):
    change(steps[0], rows_per_s=0, reading=1)
    change(steps[0], slice(1), rows_per_s=3, busy=0.6, reading=0.4)
    assert describe_limit(steps).endswith("waiting for rows 40% of the time.")
    change(steps[0], slice(1), busy=0.75, reading=0.1)
    assert describe_limit(steps).startswith("Limited by <0>: busy 75%")


def test_only_the_first_of_many_sources_are_named():
    steps = [StepLoad(f"<{n}>", True, False, [Load("w", 0, 0, 0, 1, {})]) for n in range(200)]
    assert describe_limit(steps) == "Idle: no rows arrive at <0> and <1> and <2> and 197 more."


@given(jobs())
def test_a_job_without_rows_is_idle(steps):
    for source in sources_of(steps):
        change(source, rows_per_s=0, reading=1)
    assert describe_limit(steps).startswith("Idle: no rows arrive at <0>")
    assert named(steps) == sources_of(steps)


@given(jobs(workers_min=2), st.data(), HEAVY)
def test_a_hot_key_is_named_only_if_the_busy_worker_has_most_rows(steps, data, busy):
    slow = data.draw(st.sampled_from(steps))
    worker = data.draw(st.integers(0, len(slow.workers) - 1))
    change(slow, slice(worker, worker + 1), busy=busy)
    assert describe_limit(steps).endswith(f"of the time on w{worker}.")
    change(slow, rows=5000)
    change(slow, slice(worker, worker + 1), rows_per_s=900 * (len(slow.workers) - 1))
    assert named(steps) == [slow]
    # So far it only catches up on rows like those that the others have finished.
    assert describe_limit(steps).endswith(f"on w{worker}, which has 90% of the step's rows.")
    change(slow, slice(worker, worker + 1), rows=45_000)
    assert ("hot key" in describe_limit(steps)) == slow.is_keyed


@given(jobs())
def test_no_step_is_blamed_without_evidence(steps):
    assert named(steps) == []
