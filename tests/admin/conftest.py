"""aiohttp runs on asyncio only."""

import pytest

from tests.conftest import BACKENDS


@pytest.fixture(params=["asyncio", "uvloop"])
def anyio_backend(request):
    return BACKENDS[request.param]


@pytest.fixture(autouse=True)
def _nothing_is_logged(caplog):
    """Neither requests nor client disconnects are logged."""
    yield
    ours = ("aiohttp", "laminar.admin")
    assert not [record for record in caplog.get_records("call") if record.name.startswith(ours)]
