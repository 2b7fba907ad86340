"""A lost response or a concurrent writer, at every step of every committer.

Invariant: the target stays readable, and has the rows of the commits that succeeded, each once.
"""

from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import count, permutations

import pyarrow as pa
import pytest

from laminar.errors import OutputError
from tests.iceberg_catalog import catalog
from tests.io.commit.committers import (
    BEFORE,
    Bucket,
    Delta,
    Folder,
    Iceberg,
    IcebergWithoutResend,
    Steps,
    batch_commit,
    stream_commit,
)
from tests.storage import moto_server

__all__ = ["catalog"]

pytestmark = moto_server.missing

MODELS = {
    "create": lambda existing, ids: existing + ids,
    "append": lambda existing, ids: existing + ids,
    "stream": lambda existing, ids: existing + ids,
    "overwrite": lambda existing, ids: ids,
    "replace_rows": lambda existing, ids: ids,
    "replace_partitions": lambda existing, ids: [it for it in existing if it % 2] + ids,
}
OURS = [2, 4]
FAULTS = {  # whether the response is lost, and the rows of a concurrent writer
    "lost": (True, None),
    "writer": (False, [10]),
    "lost_then_writer": (True, [11]),
    "writer_elsewhere": (False, [11]),
}
TABLE_MODES = ("append", "stream", "replace_rows", "replace_partitions")
COMMITTERS = {
    Folder: ("create", "overwrite", "append", "stream", "replace_partitions"),
    Bucket: ("create", "overwrite", "stream"),
    Delta: ("create", *TABLE_MODES),
    Iceberg: TABLE_MODES,
    IcebergWithoutResend: TABLE_MODES,
}
DEFAULT = {
    (Delta, "create", "lost"),
    (Iceberg, "stream", "lost"),
    (Iceberg, "replace_partitions", "writer_elsewhere"),
    (IcebergWithoutResend, "append", "lost"),
    *((Folder, "append", fault) for fault in ("lost", "writer")),
}


@pytest.fixture(scope="module")
def service():
    with moto_server.MotoServer() as server:
        yield server


def cases():
    for kind, modes in COMMITTERS.items():
        for case in ((kind, mode, fault) for mode in modes for fault in FAULTS):
            marks = () if case in DEFAULT else (pytest.mark.nightly, pytest.mark.timeout(600))
            yield pytest.param(*case, marks=marks, id="-".join([kind.__name__, *case[1:]]))


def succeeds(commit):
    try:
        commit()
    except OutputError:
        return False
    return True


def readable_ids(store):
    try:
        rows = store.read()
    except (OSError, pa.ArrowException) as error:
        raise AssertionError(f"the target is unreadable: {error}") from error
    assert rows["p"].to_pylist() == [it % 2 for it in rows["id"].to_pylist()]
    return sorted(rows["id"].to_pylist())


def prepare(store, mode, ids, state):
    if mode == "stream":
        return stream_commit(store, ids, state)
    is_default = mode == "create" or (mode == "append" and store.table)
    return batch_commit(store, ids, **({} if is_default else {mode: True}))


def run_with_fault(store, steps, number, mode, fault, state):
    """Whether our commit and that of the concurrent writer succeeded; None after the last step."""
    is_lost, theirs = FAULTS[fault]
    store.new_target()
    if mode != "create":
        if store.table:
            store.append(BEFORE)
        else:
            prepare(store, "stream" if mode == "stream" else "create", BEFORE, state)()
    if store.table and mode != "stream":
        concurrent = partial(store.append, theirs)
        ours = prepare(store, mode, OURS, state)
    else:
        ours = prepare(store, mode, OURS, state)
        prepare_theirs = partial(prepare, store, concurrent_mode(store, mode), theirs, state)
        if isinstance(store, Bucket) and mode != "stream":  # an earlier start would fence ours
            concurrent = partial(prepare_and_commit, prepare_theirs)
        else:
            concurrent = theirs and prepare_theirs()
    with ThreadPoolExecutor(1) as thread:
        futures = []

        def interfere():
            """Run the other writer until it has finished, or waits for our lock."""
            store.blocked.clear()
            futures.append(thread.submit(succeeds, concurrent))
            futures[0].add_done_callback(lambda _: store.blocked.set())
            store.blocked.wait()

        def inject(apply):
            try:
                if is_lost:
                    apply()
            finally:  # a step may fail by design, such as the deletion of an optional file
                if theirs:
                    interfere()
            if not is_lost:
                apply()
            return not is_lost

        steps.arm(number, inject)
        is_ours_done = succeeds(ours)
        is_hit = steps.is_hit
        steps.arm(-1, None)
        return (is_ours_done, any(it.result() for it in futures)) if is_hit else None


def prepare_and_commit(prepare_commit):
    commit = prepare_commit()
    commit()


def concurrent_mode(store, mode):
    return "append" if mode == "replace_partitions" or (store.table and mode != "stream") else mode


@pytest.mark.parametrize(("kind", "mode", "fault"), list(cases()))
@pytest.mark.slow
def test_each_row_is_committed_once(kind, mode, fault, request, tmp_path):
    steps = Steps()
    store, theirs = kind(request, steps), FAULTS[fault][1]
    for number in count():
        done = run_with_fault(store, steps, number, mode, fault, tmp_path / "state")
        if done is None:
            break
        is_ours_done, is_theirs_done = done
        is_additive = concurrent_mode(store, mode) in ("append", "stream")
        if theirs is None or mode in ("append", "stream"):
            assert is_ours_done, f"step {number}"
        if mode == "replace_partitions" and theirs == [11]:
            assert is_ours_done, f"step {number}: the other writer did not touch our partition"
        if theirs and is_additive:
            assert is_theirs_done, f"step {number}"
        if mode == "create" and not store.table:
            assert not all(done), f"step {number}"
        commits = [(mode, OURS)] * is_ours_done + [(concurrent_mode(store, mode), theirs)] * done[1]
        serial = []
        # A replacement must not remove rows that were added after it began.
        for order in [commits] if is_additive else permutations(commits):
            ids = [] if mode == "create" else BEFORE
            for commit_mode, added in order:
                ids = MODELS[commit_mode](ids, added)
            serial.append(sorted(ids))
        assert readable_ids(store) in serial, f"step {number}: {done}"
    assert number > 0
