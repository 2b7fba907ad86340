import pytest

from laminar.query.tasks import builder
from tests.query.generated.tables import write_tables
from tests.query.workers import without_memory


@pytest.fixture(params=[False, True], ids=["in-memory", "spilling"])
def spilling(request, monkeypatch):
    if request.param:
        without_memory(monkeypatch)
    else:
        monkeypatch.setattr(builder, "HELD_BATCH_BYTES_MIN", 0)
    return request.param


@pytest.fixture(scope="session")
def typed_tables(tmp_path_factory):
    return write_tables(tmp_path_factory.mktemp("typed"))
