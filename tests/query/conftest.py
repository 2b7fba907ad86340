import pytest

from tests.query.workers import without_memory


@pytest.fixture(params=[False, True], ids=["in-memory", "spilling"])
def spilling(request, monkeypatch):
    if request.param:
        without_memory(monkeypatch)
    return request.param
