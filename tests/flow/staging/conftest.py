import pytest

from tests.flow.staging.targets import Database, Delta, Staging
from tests.postgres_server import Postgres


@pytest.fixture(scope="session")
def postgres():
    with Postgres("fsync=off") as server:
        yield server


@pytest.fixture
def target(request, tmp_path):
    if request.param == "delta":
        return Delta(tmp_path / "table")
    if request.param == "sqlite":
        return Database("sqlite", tmp_path / "shop.db")
    return Database("postgres", request.getfixturevalue("postgres").new_database())


@pytest.fixture
def staging(target, tmp_path):
    return lambda **options: Staging(target.sink(**options), tmp_path)
