"""The handles of every release open, and a holder of the previous one is refused."""

import pickle
import subprocess
from contextlib import contextmanager

import pyarrow as pa
import pytest

from laminar import (
    ConfigError,
    OutputLostError,
    PartitionerMismatchError,
    RemoteError,
    read_shuffle,
    write_shuffle,
)
from tests.compat import archives, retaining_peer
from tests.compat.programs import EVENTS, ROWS
from tests.compat.releases import PREVIOUS_RELEASE, RELEASES, release
from tests.shuffle.retained.nodes import member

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


@pytest.mark.slow
def test_a_holder_of_the_previous_release_is_named_and_loses_nothing():
    with nodes_with(PREVIOUS_RELEASE) as nodes:
        output = nodes["old"]("write", pa.table({"id": [1]}), {})
        for call in [("read", output, None), ("drop_outputs", output), ("drop_everywhere",)]:
            with pytest.raises(RemoteError, match=r"0\.7\.0 or older: upgrade") as caught:
                nodes["new"](*call)
            assert not isinstance(caught.value, OutputLostError)
        with pytest.raises(ConfigError, match="read it with a node"):
            read_shuffle(output).read_all()
        assert nodes["old"]("read_own") == pa.table({"id": [1]})


WRITE_RANGES = """
import pickle, sys, laminar, pyarrow as pa
rows, cuts = pa.table({"x": [1.0, 9.0, float("nan")]}), pa.table({"x": [5.0]})
outputs = [
    laminar.write_shuffle("s", rows, by={"x": order}, boundaries=cuts, store=sys.argv[1])
    for order in ("ascending", "descending")
]
pickle.dump(outputs, open(sys.argv[1] + "/handles", "wb"))
"""


@pytest.mark.slow
def test_stored_ranges_of_0_7_0_keep_their_rule(tmp_path):
    old = release("778960c8")
    subprocess.run([*old.python, "-c", WRITE_RANGES, tmp_path], env=old.environment, check=True)
    ascending, descending = pickle.loads((tmp_path / "handles").read_bytes())
    assert str(read_shuffle(descending, 1).read_all()["x"].to_pylist()) == "[1.0, nan]"

    def write(order):
        how = {"by": {"x": order}, "boundaries": pa.table({"x": [5.0]}), "store": tmp_path}
        return write_shuffle("s", pa.table({"x": [float("nan")]}), **how)

    found = read_shuffle([ascending, write("ascending")], 1).read_all()
    assert str(found["x"].to_pylist()) == "[9.0, nan, nan]"
    with pytest.raises(PartitionerMismatchError, match="floats as in SQL"):
        read_shuffle([descending, write("descending")], 1)
