import io
from pathlib import Path

import pytest

from laminar.batch import protocol
from laminar.batch.output.results import TaskFiles
from laminar.batch.protocol import Failed, Finished, Output, decode_report, encode_report
from laminar.errors import FunctionError, WorkerError
from laminar.io.target import File
from laminar.net.link_failure import Symptom


def test_a_report_is_one_line():
    files = TaskFiles((File("a\nb", 1, 2, 3, ""),))
    line = encode_report(Finished(7, Output(2, 3, value=files)))
    assert line.count(b"\n") == 1
    assert decode_report(line.rstrip()).output.value == files


def test_the_driver_accepts_only_values_of_laminar():
    line = encode_report(Finished(7, Output(value=Path("elsewhere"))))
    with pytest.raises(WorkerError, match=r"pathlib.*Path is not a value of Laminar"):
        decode_report(line.rstrip())


class Attribute:
    """Pickles as early Python 3.11 pickles the member of an enum."""

    def __init__(self, owner, name):
        self.arguments = owner, name

    def __reduce__(self):
        return getattr, self.arguments


def test_a_report_may_name_the_member_of_an_enum():
    line = encode_report(Attribute(Symptom, "REFUSED"))
    assert decode_report(line.rstrip()) is Symptom.REFUSED


@pytest.mark.parametrize("owner", [Symptom, Finished, "text"])
def test_a_report_may_name_no_other_attribute(owner):
    with pytest.raises(WorkerError, match="invalid worker message"):
        decode_report(encode_report(Attribute(owner, "__init__")).rstrip())


@pytest.mark.parametrize("line", [b"", b"hello!", encode_report(protocol.Ready("a:1"))[:20]])
def test_stray_output_is_an_error(line):
    with pytest.raises(WorkerError, match="invalid worker message"):
        decode_report(line)


def test_the_exit_command_ends_the_input():
    assert protocol.read_command(io.BytesIO(protocol.EXIT_COMMAND)) is None


def test_a_command_that_is_cut_off_ends_the_input():
    data = protocol.encode_command(protocol.CancelTask(3))
    assert protocol.read_command(io.BytesIO(data)) == protocol.CancelTask(3)
    assert not any(protocol.read_command(io.BytesIO(data[:end])) for end in range(len(data)))


@pytest.mark.parametrize(
    ("kind", "expected"),
    [("FunctionError", FunctionError), ("OutputLostError", WorkerError), ("Other", WorkerError)],
)
def test_a_failure_keeps_its_class_where_it_can(kind, expected):
    error = Failed(1, kind, "why").error()
    assert (type(error), str(error)) == (expected, "why")
