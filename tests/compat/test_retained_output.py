"""The handles of every release open, and retained output passes to and from the previous one."""

import pickle
import subprocess
from contextlib import contextmanager

import numpy as np
import pyarrow as pa
import pytest

from laminar import OutputLostError, RemoteError
from tests.compat import archives, retaining_peer
from tests.compat.programs import EVENTS, ROWS
from tests.compat.releases import PREVIOUS_RELEASE, RELEASES, release
from tests.shuffle.retained.nodes import member

PARTITIONS = 8
RETAINING_RELEASES = RELEASES[RELEASES.index("ce2ebc5") :]
MERGING_RELEASES = RELEASES[RELEASES.index("6048c75") :]


@pytest.mark.parametrize("commit", RETAINING_RELEASES)
def test_pickled_handles_open(commit, tmp_path):
    stored = archives.unpack(commit, "handles", tmp_path) / "handles.pickle"
    handles, sizes = pickle.loads(stored.read_bytes())
    hashed, numbered, selected, copied = handles
    assert (hashed.name, hashed.node, hashed.partitions, hashed.rows) == ("events", "old", 16, ROWS)
    assert [handle.schema for handle in handles] == [EVENTS.schema] * 4
    assert [handle.partition_bytes for handle in handles] == sizes
    assert numbered.partition_rows == copied.partition_rows == {0: 50, 3: 30}
    assert selected.partition_rows == numbered.select(3).partition_rows == {3: 30}
    assert selected == numbered != copied
    assert pickle.loads(pickle.dumps(handles)) == handles
    with member("old") as restarted:
        current = restarted.write_shuffle("events", EVENTS, by="name", partitions=16)
        current.check_copartitioned(hashed)
        assert current.partition_rows == hashed.partition_rows
        with pytest.raises(OutputLostError):
            restarted.read_shuffle(hashed).read_all()


@pytest.mark.parametrize("commit", MERGING_RELEASES)
def test_pickled_handles_keep_their_owner_and_sources(commit, tmp_path):
    stored = archives.unpack(commit, "merged_handles", tmp_path) / "handles.pickle"
    handles = pickle.loads(stored.read_bytes())
    *halves, merged = handles
    assert [(handle.owner, handle.rows) for handle in handles] == [("old", n) for n in (50, 30, 80)]
    assert merged.sources == set(halves)
    assert merged.schema == EVENTS.schema
    assert pickle.loads(pickle.dumps(handles)) == handles


@contextmanager
def nodes_with(commit):
    """For an old and a new node, a function that calls a function of ``retaining_peer`` there."""

    def on_old(*call):
        pickle.dump(call, peer.stdin)
        peer.stdin.flush()
        return pickle.load(peer.stdout)

    def on_new(function, *arguments):
        return getattr(retaining_peer, function)(node, *arguments)

    old = release(commit)
    with member("new", allow_unauthenticated=True) as node:
        command = [*old.python, retaining_peer.__file__, node.local_addr]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        with subprocess.Popen(command, env=old.environment, **pipes) as peer:
            try:
                node.ready(2, timeout_s=60)
                yield {"old": on_old, "new": on_new}
            finally:
                peer.kill()


@pytest.fixture(scope="module")
def nodes():
    with nodes_with(PREVIOUS_RELEASE) as calls:
        yield calls


def batch_of(ids):
    """Each batch has its own dictionary, and views that are null, inline and out of line."""
    categories = [f"category {number // 20}" if number % 11 else None for number in ids]
    texts = [f"text {number}" * (number % 30) if number % 13 else None for number in ids]
    return pa.record_batch(
        {
            "id": ids,
            "category": pa.array(categories).dictionary_encode(),
            "text": pa.array(texts, pa.string_view()),
        }
    )


@pytest.mark.slow
@pytest.mark.parametrize("spilled", [False, True])
@pytest.mark.parametrize(("writer", "reader"), [("old", "new"), ("new", "old")])
def test_nodes_read_and_copy_the_output_of_another_release(
    nodes, writer, reader, spilled, tmp_path
):
    rows = pa.Table.from_batches(batch_of(range(start, start + 8000)) for start in (0, 8000))
    options = {"partition": np.arange(len(rows)) % PARTITIONS, "partitions": PARTITIONS}
    if spilled:
        options |= {"memory_limit": "1MiB", "spill_dir": str(tmp_path)}
    output, readers_output = (nodes[name]("write", rows, options) for name in (writer, reader))
    written = rows.to_pylist()

    def check(found, partitions):
        assert found.schema == rows.schema
        expected = [row for partition in partitions for row in written[partition::PARTITIONS]]
        assert found.to_pylist() == expected

    check(nodes[reader]("read", output, None), range(PARTITIONS))
    check(nodes[reader]("read", [output.select([2, 5]), readers_output], [5, 2]), [5, 2, 5, 2])
    check(nodes[writer]("read", nodes[reader]("copy", output), [7]), [7])


@pytest.mark.slow
@pytest.mark.parametrize(("holder", "caller"), [("old", "new"), ("new", "old")])
def test_a_node_drops_the_output_of_another_release(nodes, holder, caller):
    output = nodes[holder]("write", pa.table({"id": [1]}), {})
    nodes[caller]("drop_outputs", output)
    with pytest.raises(OutputLostError):
        nodes["new"]("read", output, None)


@pytest.mark.slow
def test_a_remote_drop_names_a_holder_whose_release_ignores_it():
    with nodes_with("5e09574") as nodes:
        output = nodes["old"]("write", pa.table({"id": [1]}), {})
        for call in [("drop_outputs", output), ("drop_everywhere",)]:
            with pytest.raises(RemoteError, match="old runs a release before"):
                nodes["new"](*call)
        assert len(nodes["new"]("read", output, None)) == 1
