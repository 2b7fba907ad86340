"""A dashboard's link is printed with its token for the user, and without it for a log."""

import io
import os
import pty
import sys
import tempfile
from contextlib import redirect_stderr
from types import SimpleNamespace

import pytest

from laminar.admin.link import link_to, print_link

LINK = link_to("127.0.0.1:8000", "planted")
FOR_USER = "dashboard: http://127.0.0.1:8000/?token=planted"
FOR_LOG = (
    "dashboard: http://127.0.0.1:8000/ (`laminar keys link --admin 127.0.0.1:8000` adds the token)"
)


@pytest.fixture(autouse=True)
def _plain_environment(monkeypatch):
    monkeypatch.delitem(sys.modules, "ipykernel", raising=False)
    for variable in ("KUBERNETES_SERVICE_HOST", "JOURNAL_STREAM"):
        monkeypatch.delenv(variable, raising=False)


def printed_to(make_descriptors):
    reading, writing = make_descriptors()
    with open(reading) as reader, open(writing, "w") as writer, redirect_stderr(writer):
        print_link(LINK)
        return reader.readline().strip()


def test_a_terminal_a_pipe_and_a_buffer_get_the_token():
    assert printed_to(pty.openpty) == printed_to(os.pipe) == FOR_USER
    with redirect_stderr(io.StringIO()) as buffer:
        print_link(LINK)
    assert buffer.getvalue().strip() == FOR_USER


@pytest.mark.parametrize("variable", ["KUBERNETES_SERVICE_HOST", "JOURNAL_STREAM"])
def test_collected_output_gets_no_token(monkeypatch, variable):
    monkeypatch.setenv(variable, "1")
    assert printed_to(os.pipe) == FOR_LOG
    assert printed_to(pty.openpty) == FOR_USER
    monkeypatch.setitem(sys.modules, "ipykernel", SimpleNamespace())
    assert printed_to(os.pipe) == FOR_USER


@pytest.mark.parametrize(("mode", "line"), [(0o644, FOR_LOG), (0o640, FOR_LOG), (0o600, FOR_USER)])
def test_a_file_that_others_can_read_gets_no_token(mode, line):
    with tempfile.NamedTemporaryFile("w+", dir="/tmp") as file, redirect_stderr(file):
        os.fchmod(file.fileno(), mode)
        print_link(LINK)
        file.seek(0)
        assert file.read().strip() == line


def test_an_adapter_to_a_logger_gets_no_token():
    parts = []
    with redirect_stderr(SimpleNamespace(write=parts.append, flush=lambda: None)):
        print_link(LINK)
    assert "".join(parts).strip() == FOR_LOG
