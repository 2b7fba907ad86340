"""A pytest plugin for the backend tests that are installed with Ibis.

They know only Ibis's own backends, so with ``--laminar`` ours takes the name of DataFusion's.
"""

import json
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.csv
import pyarrow.parquet as pq
import pytest

_passed, _failed = set(), set()


def pytest_addoption(parser):
    parser.addoption("--laminar", action="store_true")
    parser.addoption("--data", type=Path, help="Ibis's testing-data, or an empty folder")
    parser.addoption("--passed", type=Path, help="where to list the tests that pass")


def pytest_configure(config):
    if not config.getoption("laminar"):
        _accept_old_arguments()
        return
    import ibis.backends.datafusion

    from laminar.ibis.backend import Backend

    class StandIn(Backend):
        name = "datafusion"

        def do_connect(self, inputs=None):
            super().do_connect(inputs, **({} if inputs else {"workers": 2}))

    ibis.backends.datafusion.Backend = StandIn


def _accept_old_arguments():
    """Without this, the DataFusion backend of Ibis 12 can neither connect nor drop a table."""
    import datafusion
    from sqlglot.expressions import Drop

    def udf(function, input_types, return_type, **options):
        return datafusion.ScalarUDF.udf(function, input_types, return_type, **options)

    def drop(self, this=None, create=Drop.__init__, **options):
        create(self, **({"tables": [this]} if this else {}), **options)

    datafusion.udf, Drop.__init__ = udf, drop


def pytest_collection_finish(session):
    """The TPC tests are left out: they need generated data, and a database for each suite."""
    from ibis.backends.datafusion.tests.conftest import TestConf

    TestConf.supports_tpch = TestConf.supports_tpcds = False
    data = session.config.getoption("data")
    if not any(data.iterdir()):
        _write_random_tables(data)


def _write_random_tables(folder):
    from ibis.backends.conftest import TEST_TABLES

    rng = np.random.default_rng(0)
    for name, schema in TEST_TABLES.items():
        columns = [rng.permutation(500) // (1 if column == "id" else 50) for column in schema]
        table = pa.table(columns, list(schema)).cast(schema.to_pyarrow())
        for kind, write in (("parquet", pq.write_table), ("csv", pyarrow.csv.write_csv)):
            (folder / kind).mkdir(exist_ok=True)
            write(table, folder / kind / f"{name}.{kind}")


@pytest.hookimpl(tryfirst=True)
def pytest_fixture_setup(fixturedef, request):
    if fixturedef.argname == "data_dir":
        fixturedef.func = lambda: request.config.getoption("data")


def pytest_runtest_logreport(report):
    if not report.passed:
        _failed.add(report.nodeid)
    elif report.when == "call":
        _passed.add(report.nodeid)


def pytest_sessionfinish(session):
    session.config.getoption("passed").write_text(json.dumps(sorted(_passed - _failed)))
