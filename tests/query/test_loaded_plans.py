"""Which plans, with their broadcast tables, a worker keeps between tasks."""

from itertools import count

import pytest

from laminar.query.worker.loaded_plans import LoadedPlans, PlanRequest


@pytest.mark.parametrize(
    ("between", "is_kept"),
    [
        (PlanRequest("fits", 1, 40, only_scans=True), True),
        (PlanRequest("too large", 1, 41, only_scans=True), False),
        (PlanRequest("reads a shuffle", 1, 0, only_scans=False), False),
        (PlanRequest("later", 3, 0, only_scans=True), False),
    ],
)
def test_a_plan_outlasts_the_rerun_of_an_earlier_scan_if_both_fit(between, is_kept):
    plans, partitions = LoadedPlans(100), count()

    def run(request):
        with plans.acquire(request, next(partitions), pytest.fail) as loaded:
            return loaded

    first = run(PlanRequest("join", 2, 60, only_scans=True))
    run(between)
    assert (run(first.request) is first) == is_kept
