import pytest


@pytest.fixture
def catalog(tmp_path, monkeypatch):
    """The Iceberg catalog ``lake`` with the namespace ``shop``, also for child processes."""
    from pyiceberg.catalog.sql import SqlCatalog  # takes a second in each process that collects
    from pyiceberg.utils.config import Config

    settings = {"uri": f"sqlite:///{tmp_path}/catalog.db", "warehouse": f"file://{tmp_path}/ice"}
    for name, value in settings.items():
        monkeypatch.setenv(f"PYICEBERG_CATALOG__LAKE__{name.upper()}", value)
    monkeypatch.setattr("pyiceberg.catalog._ENV_CONFIG", Config())  # was read on import
    with SqlCatalog("lake", **settings) as opened:
        opened.create_namespace("shop")
        yield opened
