"""All commits of one checkpoint precede any of the next; see also ``tests/job_simulation``."""

from types import SimpleNamespace

from laminar.checkpoint.job import _share
from laminar.checkpoint.participant import Participant, Transaction


def test_a_part_is_withheld_until_earlier_transactions_are_committed():
    node = Participant({"out": ["restored"]})
    node.expect("rows")
    node.mark("rows", 6)
    for checkpoint in (5, 6):
        node.prepare(Transaction("out", checkpoint, checkpoint))
    assert node.whole([5, 6]) == {}
    node.committed(node.due(0))
    assert list(node.whole([5, 6])) == [5]
    node.committed(node.due(5))
    assert node.whole([6])[6].transactions == {"out": [6]}


def test_restored_transactions_of_several_checkpoints_are_not_divided():
    left = {"one": ["a2", "b2"], "several": ["a1", "a2", "b2"]}
    checkpoint = SimpleNamespace(nodes="ab", transactions=left)
    shares = [_share(SimpleNamespace(nodes="xyz"), checkpoint, node) for node in "xyz"]
    assert [share["one"] for share in shares] == [["a2"], ["b2"], []]
    assert [share["several"] for share in shares] == [left["several"]] * 3
