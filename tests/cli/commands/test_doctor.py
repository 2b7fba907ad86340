"""What the doctor shows; what it finds is in tests/node."""

import pytest

from laminar.cli.commands.doctor import lines
from laminar.cli.main import build_parser
from laminar.node.diagnosis import Level, Verdict

WELL = Verdict(Level.OK, "members", "1 answered: a, as expected")
WRONG = Verdict(Level.WRONG, "node b", "10.0.0.2:1: no\x1b[2J way", "start it")


def test_lines_are_for_people():
    assert lines([WRONG, WELL]) == [
        "ERROR  node b: 10.0.0.2:1: no\\x1b[2J way",
        "       -> start it",
        "ok     members: 1 answered: a, as expected",
        "",
        "1 problem found",
    ]


def test_all_is_well_only_if_it_is_known():
    assert lines([WELL])[-1] == "no problems found"
    unknown = Verdict(Level.NOTE, "members", "1 answered: a")
    assert lines([WELL, unknown])[-1] == "no problems among the known nodes"


@pytest.mark.parametrize(("text", "expected"), [("5", 5), ("a, b", {"a", "b"}), ("a", {"a"})])
def test_what_is_expected(text, expected):
    assert build_parser().parse_args(["doctor", "--expect", text]).expect == expected
