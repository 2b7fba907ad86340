"""A pytest plugin for the backend tests that are installed with Ibis.

They know only Ibis's own backends, so with ``--laminar`` ours takes the name of DataFusion's.
"""

import json
from pathlib import Path

import pytest

_passed, _failed = set(), set()


def pytest_addoption(parser):
    parser.addoption("--laminar", action="store_true")
    parser.addoption("--data", type=Path, help="the layout of Ibis's testing-data repository")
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
