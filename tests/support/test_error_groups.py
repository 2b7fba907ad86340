import traceback

import anyio
import pytest

from laminar.errors import InputError, PeerLostError, WorkerError
from laminar.support.error_groups import raise_most_relevant, root_cause


def test_root_cause_prefers_the_original_error_to_its_consequences():
    lost, broken = PeerLostError("gone"), anyio.BrokenResourceError()
    for leaves in ([broken, lost], [lost, broken]):
        assert root_cause(ExceptionGroup("", leaves)) is lost
    unreadable = InputError("no Parquet")
    for leaves in ([lost, unreadable], [unreadable, lost]):
        assert root_cause(ExceptionGroup("", leaves)) is unreadable
    bug = ZeroDivisionError()
    assert root_cause(ExceptionGroup("", [broken, ExceptionGroup("", [lost, bug])])) is bug


def fail_with(*leaves):
    try:
        raise ExceptionGroup("tasks", leaves)
    except ExceptionGroup as group:
        raise_most_relevant(group)


def test_the_most_relevant_error_is_printed_once_with_its_own_cause():
    unreadable = InputError("no Parquet")
    unreadable.__cause__ = OSError("bad sector")
    with pytest.raises(InputError) as caught:
        fail_with(WorkerError("lost"), ExceptionGroup("inner", [unreadable]))
    printed = "".join(traceback.format_exception(caught.value))
    assert [printed.count(it) for it in ("no Parquet", "bad sector", "sub-exception")] == [1, 1, 0]


def test_a_group_with_a_bug_is_raised_whole():
    leaves = InputError("no Parquet"), ZeroDivisionError()
    with pytest.raises(ExceptionGroup) as caught:
        fail_with(*leaves)
    assert caught.value.exceptions == leaves
