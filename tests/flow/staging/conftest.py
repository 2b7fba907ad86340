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
        yield Delta(tmp_path / "table")
    elif request.param == "sqlite":
        yield Database("sqlite", tmp_path / "shop.db")
    else:
        server = request.getfixturevalue("postgres")
        url = server.new_database()
        yield Database("postgres", url)
        # Deleting hundreds of databases with the server would exceed the last test's timeout.
        name = url.rpartition("/")[2]
        Database("postgres", server.url()).execute(f"DROP DATABASE {name} WITH (FORCE)")


@pytest.fixture
def staging(target, tmp_path):
    return lambda **options: Staging(target.sink(**options), tmp_path)
