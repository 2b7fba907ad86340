"""When pyarrow imports pandas, on which ``laminar.batch.worker.without_pandas`` relies."""

import subprocess
import sys

import pytest

from laminar.batch.worker.without_pandas import WITHOUT_PANDAS
from laminar.query import WORKER_MODULES

pytestmark = pytest.mark.fresh_processes

CONVERT_VALUES = """
import sys
from laminar.batch.__main__ import load

load(*sys.argv[1:])
import pyarrow as pa

pa.array([1.0], pa.float64())
pa.scalar("text", pa.string())
print("pandas" in sys.modules)
"""

CONVERT_A_SERIES = """
import pandas as pd
from laminar.batch.worker.without_pandas import reveal_pandas

series = pd.Series([1.0, float("nan")])
print(pa.array(series).null_count)
reveal_pandas()
print(pa.array(series).null_count)
"""


def run_in_worker(program, modules):
    return subprocess.check_output([sys.executable, "-c", program, *modules], text=True).split()


@pytest.mark.slow
def test_a_sql_worker_would_import_pandas_unless_it_is_hidden():
    """If this fails, the worker no longer needs to hide pandas."""
    modules = [module for module in WORKER_MODULES if module != WITHOUT_PANDAS]
    assert run_in_worker(CONVERT_VALUES, modules) == ["True"]


@pytest.mark.slow
def test_pyarrow_ignores_hidden_pandas_until_it_is_revealed():
    printed = run_in_worker(CONVERT_VALUES + CONVERT_A_SERIES, WORKER_MODULES)
    imported_pandas, nulls_while_hidden, nulls_once_revealed = printed
    assert imported_pandas == "False"
    assert nulls_while_hidden == "0"
    assert nulls_once_revealed == "1"


@pytest.mark.slow
@pytest.mark.parametrize(
    "access",
    [
        "import datafusion; spark = datafusion.functions.spark",
        "from datafusion.functions import spark",
        "import datafusion.functions.spark as spark",
    ],
)
def test_a_driver_defers_the_module_that_loads_pandas(access):
    program = f"""
import sys, pyarrow as pa
from laminar.query.engine_import import import_datafusion
import_datafusion()
print("pandas" in sys.modules)
{access}
print("pandas" in sys.modules, callable(spark.sha1))
print(pa.array(sys.modules["pandas"].Series([float("nan")])).null_count)
"""
    assert run_in_worker(program, []) == ["False", "True", "True", "1"]
