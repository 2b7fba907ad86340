"""The output of ``laminar doctor``; its checks are tested in tests/node."""

import pytest

from laminar.cli.commands.doctor import lines
from laminar.cli.main import build_parser
from laminar.node.doctor.diagnosis import Level, Verdict

PASSED = Verdict(Level.OK, "members", "1 answered: a, as expected")
FAILED = Verdict(Level.WRONG, "node b", "10.0.0.2:1: no\x1b[2J way", "start it")


def test_verdicts_are_printed_with_remedies_and_a_summary():
    assert lines([FAILED, PASSED]) == [
        "ERROR  node b: 10.0.0.2:1: no\\x1b[2J way",
        "       -> start it",
        "ok     members: 1 answered: a, as expected",
        "",
        "1 problem found",
    ]


def test_the_summary_is_qualified_if_the_membership_is_unknown():
    assert lines([PASSED])[-1] == "no problems found"
    unknown = Verdict(Level.NOTE, "members", "1 answered: a")
    assert lines([PASSED, unknown])[-1] == "no problems among the known nodes"


@pytest.mark.parametrize(("text", "expected"), [("5", 5), ("a, b", {"a", "b"}), ("a", {"a"})])
def test_expect_takes_a_count_or_node_ids(text, expected):
    assert build_parser().parse_args(["doctor", "--expect", text]).expect == expected
