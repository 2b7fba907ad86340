from contextlib import closing

import pytest

from tests.flow.staging.conftest import postgres
from tests.fork_server import client
from tests.histories.execution import run_history
from tests.histories.launcher import Launcher
from tests.interop.test_minio import minio

__all__ = ["minio", "postgres"]


@pytest.fixture(scope="session")
def launcher():
    if not client.IS_SUPPORTED:
        pytest.skip("NOT TESTED: histories of runs need Linux")
    with closing(Launcher()) as started:
        yield started


@pytest.fixture
def check(launcher, request):
    """Runs a history, and returns what it has covered. A failed test shows the trace."""

    def check_history(history):
        server = request.getfixturevalue("minio") if history.target.in_bucket else None
        is_postgres = history.target.format == "postgres"
        database = request.getfixturevalue("postgres") if is_postgres else None
        return run_history(history, launcher, server, postgres=database)

    return check_history
