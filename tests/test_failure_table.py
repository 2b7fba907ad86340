"""Each cell of the table in ``docs/failures.md`` has tests, and CI runs at least one of them."""

import ast
import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parent.parent
TASKS, SHUFFLE, STREAM = "`sql`, `map`", "`shuffle`", "`run` (streams)"
NOT_AFFECTED = "No function is called."
TESTS = {
    "A worker is lost": {
        TASKS: """
            query/test_sql.py::test_a_lost_worker_is_replaced
            batch/test_losses.py::test_a_loss_reruns_only_the_outputs_of_that_worker""",
        SHUFFLE: """
            repartition/test_recovery.py::test_a_killed_worker_is_replaced
            repartition/test_scale.py::test_a_lost_worker_causes_at_most_one_reread_per_split""",
        STREAM: "flow/test_kills.py::test_output_is_exactly_once_after_kills",
    },
    "Losses repeat": {
        TASKS: """
            batch/test_faults.py::test_a_task_that_keeps_killing_its_worker_is_named
            batch/test_faults.py::test_any_number_of_losses_is_survived_while_the_job_advances""",
        SHUFFLE: """
            repartition/test_recovery.py::test_a_repeatedly_lost_worker_fails_the_run
            repartition/test_recovery.py::test_a_file_that_crashes_every_reader_is_named""",
        STREAM: """
            flow/test_faults.py::test_a_job_fails_if_its_workers_keep_crashing_before_a_checkpoint
        """,
    },
    "A worker is slow": {
        TASKS: """
            batch/test_losses.py::test_a_query_finishes_without_a_worker_that_is_stuck
            batch/test_faults.py::test_a_slow_call_runs_once_unless_it_is_idempotent""",
        SHUFFLE: "repartition/test_recovery.py::test_the_splits_of_a_straggler_are_reassigned",
        STREAM: """
            flow/test_faults.py::test_a_slow_worker_holds_back_the_sources_and_is_not_replaced""",
    },
    "A worker is frozen": {
        TASKS: "batch/test_faults.py::test_a_frozen_worker_is_replaced",
        SHUFFLE: """
            repartition/test_recovery.py::test_an_unresponsive_worker_is_reported_and_replaced""",
        STREAM: "flow/test_faults.py::test_a_terminated_or_frozen_worker_is_replaced",
    },
    "A worker process gets SIGTERM": {
        TASKS: "batch/test_faults.py::test_after_sigterm_the_outputs_move_and_no_task_runs_again",
        SHUFFLE: """
            hosting/agents/test_remote_jobs.py::test_reclaimed_machines_do_not_count_against_a_shuffle""",
        STREAM: "flow/test_faults.py::test_a_terminated_or_frozen_worker_is_replaced",
    },
    "A Ray node drains, or a Dask worker retires": {
        TASKS: """
            hosting/clusters/test_changing_clusters.py::test_a_machine_that_gets_notice_hands_over_its_work
        """,
        SHUFFLE: """
            hosting/agents/test_remote_jobs.py::test_reclaimed_machines_do_not_count_against_a_shuffle""",
        STREAM: "flow/test_faults.py::test_a_terminated_or_frozen_worker_is_replaced",
    },
    "A machine is added": {
        TASKS: """
            hosting/clusters/test_changing_clusters.py::test_a_query_starts_on_one_machine_and_asks_for_the_next
            hosting/clusters/test_changing_clusters.py::test_a_job_of_the_default_size_grows_with_the_cluster
        """,
        SHUFFLE: "hosting/agents/test_remote_jobs.py::test_a_late_worker_gets_its_partitions",
        STREAM: """
            flow/control/test_worker_membership.py::test_a_job_starts_without_late_workers_and_adds_them_later
            flow/test_random_jobs.py::test_random_jobs_match_their_oracles_after_rescaling_real_workers
        """,
    },
    "A disk fills": {
        TASKS: """
            batch/test_losses.py::test_a_worker_without_disk_space_is_excluded_by_name
            batch/test_losses.py::test_a_job_fails_if_no_worker_has_disk_space
            batch/test_faults.py::test_a_full_output_disk_fails_the_job_at_once""",
        SHUFFLE: """
            cli/commands/test_shuffle.py::test_a_write_error_fails_the_run_and_leaves_no_output""",
        STREAM: """
            flow/test_kills.py::test_a_job_fails_on_a_full_disk_and_resumes_when_space_is_freed""",
    },
    "A function raises": {
        TASKS: """
            batch/test_calls.py::test_the_last_error_has_its_partition_and_traceback
            batch/test_calls.py::test_a_query_retries_the_errors_of_its_functions_and_no_others""",
        STREAM: """
            flow/control/test_job_submission.py::test_an_error_in_a_user_function_fails_the_job_with_its_traceback
        """,
    },
    "A function hangs": {
        TASKS: """
            batch/test_calls.py::test_a_call_that_hangs_is_ended_with_its_stack
            batch/test_calls.py::test_a_call_that_stands_out_is_logged_while_it_runs""",
        STREAM: """
            flow/test_faults.py::test_a_slow_worker_holds_back_the_sources_and_is_not_replaced""",
    },
    "An object store fails": {
        TASKS: """
            inputs/test_store_faults.py::test_each_request_fails_in_turn
            storage/cloud/test_retries.py::test_every_outage_of_up_to_five_minutes_is_outlasted""",
        SHUFFLE: "inputs/test_store_faults.py::test_all_requests_fail_with_each_documented_error",
        STREAM: "inputs/test_store_faults.py::test_a_stream_writes_its_files_and_checkpoints",
    },
    "The driver dies": {
        TASKS: """
            batch/test_driver_loss.py::test_the_workers_exit_and_nothing_is_published
            compute/test_map_resume.py::test_a_killed_or_interrupted_driver_is_resumed
        """,
        SHUFFLE: """
            batch/test_driver_loss.py::test_the_workers_exit_and_nothing_is_published
            repartition/test_resume.py::test_a_run_resumes_from_its_checkpoint""",
        STREAM: """
            flow/test_kills.py::test_output_is_exactly_once_after_kills
            flow/control/test_failover.py::test_another_node_takes_over_when_the_coordinator_dies""",
    },
}
HISTORIES = [
    "histories/test_histories.py::test_overlapping_tries_keep_the_published_files",
    "histories/test_histories.py::test_tuesday_does_not_resume_the_failed_rerun_of_monday",
    "histories/test_histories.py::test_the_files_of_a_failed_map_are_invisible_to_globs",
    "io/commit/test_killed_commits.py::test_the_next_run_deletes_only_files_that_were_never_committed",
    "io/commit/test_named_partition.py::test_exactly_the_named_partition_is_replaced",
    "histories/test_histories.py::test_a_restored_store_loses_no_rows_of_a_delta_table",
    "histories/test_histories.py::test_a_changed_file_does_not_repeat_its_rows",
    "histories/test_histories.py::test_a_changed_type_does_not_round_the_values_of_a_parquet_sink",
]


def table_lines(section):
    text = (ROOT / "docs/failures.md").read_text().split("\n## ")[section]
    return re.findall(r"^\| (.*) \|$", text, re.MULTILINE)


def test_each_history_has_a_test_in_ci():
    assert len(table_lines(1)) == 1 + len(HISTORIES)
    assert not any(map(is_nightly, HISTORIES))


def test_the_table_has_these_cells():
    (_, *jobs), *rows = (line.split(" | ") for line in table_lines(0))
    affected = {
        event: [job for job, cell in zip(jobs, cells, strict=True) if cell != NOT_AFFECTED]
        for event, *cells in rows
    }
    assert affected == {event: list(tests) for event, tests in TESTS.items()}


def is_nightly(test):
    """Raises ``KeyError`` if there is no such test."""
    path, name = test.split("::")
    module = ast.parse((ROOT / "tests" / path).read_text())
    function = {getattr(it, "name", None): it for it in module.body}[name]
    marks = [it for it in module.body if ast.unparse(it).startswith("pytestmark")]
    marks += [it for it in function.decorator_list if not isinstance(it, ast.Call)]
    return any("mark.nightly" in ast.unparse(it) for it in marks)


@pytest.mark.parametrize("event", TESTS)
def test_the_tests_exist_and_run_in_ci(event):
    for job, tests in TESTS[event].items():
        assert False in list(map(is_nightly, tests.split())), job
