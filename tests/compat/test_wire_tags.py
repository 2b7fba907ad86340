"""Messages between a driver and its workers keep their tags when their classes are renamed."""

from typing import get_args

import pytest

from laminar.hosting.agents import messages as hosting
from laminar.repartition import protocol as repartition
from laminar.repartition.scheduler import Readmit, TakeCheckpoint


def test_agent_messages_keep_their_tags():
    tags = {kind.__struct_config__.tag for kind in get_args(hosting.Order | hosting.Event)}
    expected = "LinkCheck Greeting Start Input EndOfInput Kill Started Output Complaint Exit"
    assert tags == {*expected.split(), "Running"}  # since worker protocol 5


def test_every_worker_message_has_one_tag():
    kinds = get_args(repartition.AnyMessage)
    assert sorted(repartition._KINDS.values(), key=repr) == sorted(kinds, key=repr)


@pytest.mark.parametrize(
    ("message", "line"),
    [
        (repartition.Identity(2), b'{"is":"Membership","life":2}'),
        (TakeCheckpoint(), b'{"is":"Save"}'),
        (repartition.CheckpointCompleted(()), b'{"is":"Saved","files":[]}'),
        (Readmit(1, 2, "a:1"), b'{"is":"Readmit","back":1,"life":2,"address":"a:1"}'),
        (
            repartition.Unreachable(1, 2, ""),
            b'{"is":"Unreachable","worker":1,"life":2,"reason":""}',
        ),
    ],
)
def test_worker_messages_keep_their_encoding(message, line):
    assert repartition.encode(message) == line + b"\n"
    assert repartition.decode(line) == message
