"""The field numbers of query plans are those in the sources of the installed DataFusion."""

import os
import re
import shutil
import subprocess
from importlib import metadata

import pytest

from laminar.query.plan import fields

pytestmark = [
    pytest.mark.nightly,
    pytest.mark.skipif(not shutil.which("cargo"), reason="NOT TESTED: plan fields need cargo"),
]

CRATES = ("datafusion-proto-models", "datafusion-proto-common")
UNARY_OPERATORS = (
    "Projection GlobalLimit LocalLimit Sort Filter CoalescePartitions Repartition WindowAgg "
    "SortPreservingMerge Unnest Cooperative"
)
MESSAGES = {
    "Kind": "Plan",
    "Node": "Expr",
    "UnaryExec": " ".join(f"{name}Exec" for name in UNARY_OPERATORS.split()),
    "JoinExec": "HashJoinExec NestedLoopJoinExec CrossJoinExec",
    "EmptyExec": "EmptyExec PlaceholderRowExec",
    "FileScanExec": "ParquetScanExec ArrowScanExec",
    "UnaryExpr": "IsNull IsNotNull Not Negative Cast TryCast",
    "Cast": "Cast TryCast",
}
"""Classes that stand for other or several messages; without ``Physical`` and ``Node``."""
FIELDS = {
    "COALESCE_PARTITIONS": "merge",
    "SCALAR_SUBQUERIES": "scalar_subquery",
    "BINARY": "binary_expr",
    "IS_NULL": "is_null_expr",
    "IS_NOT_NULL": "is_not_null_expr",
    "NOT": "not_expr",
    "FUNCTION": "scalar_udf",
    "LIKE": "like_expr",
}


def plain(name):
    return name.replace("_", "").lower()


def test_each_number_is_that_of_the_field_with_its_name(tmp_path):
    for crate in CRATES:
        command = ["cargo", "info", f"{crate}@{metadata.version('datafusion')}"]
        subprocess.run(command, env=os.environ | {"CARGO_HOME": str(tmp_path)}, check=True)
    source = re.sub("//.*", "", "".join(it.read_text() for it in tmp_path.rglob("*.proto")))
    defined = {
        name: {plain(field): int(number) for field, number in re.findall(r"(\w+) *= *(\d+)", body)}
        for name, body in re.findall(
            r"^(?:message|enum) (\w+)\s*\{(?!\})(.*?)^\}", source, re.DOTALL | re.MULTILINE
        )
    }
    tables = [
        it for it in vars(fields).values() if getattr(it, "__module__", "") == fields.__name__
    ]
    assert len(tables) > 40
    for table in tables:
        names = [name for name in dir(table) if name.isupper() and name != "OTHER"]
        ours = {plain(FIELDS.get(name, name)): getattr(table, name) for name in names}
        for short in MESSAGES.get(table.__name__, table.__name__).split():
            spellings = (f"Physical{short}Node", f"Physical{short}", short, f"{short}Node")
            theirs = next(defined[it] for it in spellings if it in defined)
            assert {name: theirs.get(name) for name in ours} == ours, short
