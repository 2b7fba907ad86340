"""Each keyword, flag, name and path that the manual mentions exists.

A page for users may name only the public interface. ``csv_types`` is a module and a local variable,
but a guide that recommends it is wrong. A page for contributors may name anything in the sources.
"""

import argparse
import ast
import pkgutil
import re
import sys
from collections import defaultdict
from functools import cache
from pathlib import Path

import pytest

from laminar.cli.main import build_parser
from tests.public_api import python_api
from tests.test_documents import PAGES, PROJECT_PAGES, ROOT

pytestmark = [
    pytest.mark.slow,
    pytest.mark.skipif(not (ROOT / "laminar").exists(), reason="the sources are not here"),
]

CHANGELOG = ROOT / "CHANGELOG.md"
FOR_CONTRIBUTORS = re.compile(
    r"CONTRIBUTING|docs/(architecture|benchmarks|design/|reference/(settings|sql-faults))"
)
FOLDERS = ("laminar", "tests", "fuzz", "benchmarks", "examples", "docs", "requirements", ".ci")
MODULES = {"laminar": "", "flow": "laminar.", "kafka": "laminar.flow."}
LIBRARIES = {*sys.stdlib_module_names, "pyarrow", "duckdb", "polars", "datafusion"}
"""A dotted name that starts with one of these is looked up there."""

OTHER_PRODUCTS = {
    "Ibis": "as_unit asof_join re_extract to_parquet connection.disconnect",
    "pandas": "read_pandas preserve_index= to_pandas",
    "pyarrow": "month_day_nano_interval",
    "DataFusion and DuckDB": "regexp_matches try_cast file_type=",
    "Dask and Ray": "--resources Client.upload_file distributed.comm.timeouts.tcp runtime_env",
    "Delta and Iceberg": "convert_to_deltalake remove_orphan_files PYICEBERG_CATALOG__PROD__URI",
    "PostgreSQL": "pg_terminate_backend synchronous_commit",
    "others": "copy= region= datasets.load_dataset df.repartition RESET_STREAM "
    "STOP_SENDING queued.max.messages.kbytes",
}
EXAMPLES = "day= month= p= run= token= UserId --password benchmarks/results/NAME.json"
"""Partition folders and other names that examples make up."""
EXEMPT = set(" ".join([*OTHER_PRODUCTS.values(), EXAMPLES]).split())


# -- what exists ---------------------------------------------------------------------------------


@cache
def paths():
    found = [*ROOT.iterdir(), *(path for name in FOLDERS for path in (ROOT / name).rglob("*"))]
    return [f"/{path.relative_to(ROOT)}" for path in found if "__pycache__" not in path.parts]


@cache
def sources():
    names = [name for name in paths() if name.endswith((".py", ".toml", "/Makefile", ".ci/run"))]
    files = {name: ROOT / name[1:] for name in names}
    return {name: file.read_text() for name, file in files.items() if file != Path(__file__)}


@cache
def source_words():
    return set(re.findall(r"\w+", " ".join([*paths(), *sources().values()])))


@cache
def package_text():
    """Without the command line, whose flags have destinations that look like keywords."""
    in_library = re.compile(r"/laminar/(?!cli/)").match
    return "\n".join(text for name, text in sources().items() if in_library(name))


@cache
def public_parameters():
    """The exports, their members and what those return, each with its parameters, by last name."""
    found = defaultdict(set)
    for path, signature in python_api():
        found[re.split(r"[:.]", path)[-1]] |= set(signature.replace("=", "").split()[1:])
    return dict(found)


@cache
def keywords():
    return set().union(*public_parameters().values()) - {"**kwargs"}


@cache
def public_words():
    """Strings count too: they name SQL functions, aggregates, columns and metrics."""
    strings = re.findall(r'"(\w+)"', package_text())
    return {*public_parameters(), *keywords(), *strings}


@cache
def flags():
    """By command, such as ``laminar keys add``. A command includes the flags of its subcommands."""
    found = {}

    def visit(parser):
        own = found[parser.prog] = set(parser._option_string_actions)
        for action in parser._actions:
            if isinstance(action, argparse._SubParsersAction):
                own.update(*map(visit, action.choices.values()))
        return own

    visit(build_parser())
    return found


@cache
def flags_of_tools():
    texts = (text for name, text in sources().items() if not name.startswith("/laminar/"))
    return set(re.findall(r"--[a-z][\w-]*", " ".join(texts)))


def resolves(name):
    try:
        pkgutil.resolve_name(name)
    except (ImportError, AttributeError):
        return False
    return True


# -- what a page mentions ------------------------------------------------------------------------


def unknown_flags(code, for_users):
    known = flags()["laminar"] if for_users else flags()["laminar"] | flags_of_tools()
    if command := re.fullmatch(r"(laminar [a-z]+)( [a-z]+)?( .*)?", code):
        name = command[1] + (command[2] or "")
        name = name if name in flags() else command[1]
        if name not in flags():
            return [] if re.match(r" \d", command[3] or "") else [name]  # a format's header
        if name != "laminar manifest":  # whose arguments end with another command
            known = flags()[name]
    return [it for it in re.findall(r"(?<![\w-])--[a-z][\w-]*+(?!…)", code) if it not in known]


def unknown_keywords(code):
    """``code`` is ``name=value``, or a call. A call of another library takes any keyword."""
    call = re.match(r"(?!ibis\.)(?:\w+\.)*(\w+)\((.*)", code)
    if not call:
        return [f"{it}=" for it in re.findall(r"^([a-z]\w*)=(?!=)", code) if it not in keywords()]
    known, arguments = public_parameters().get(call[1]), call[2]
    while inner := re.search(r"\w*\([^()]*\)", arguments):
        arguments = arguments.replace(inner[0], "…")
    if not known or "**kwargs" in known:
        return []
    used = re.findall(r"(?:^|, )(\w+)=(?!=)", arguments.partition(")")[0])
    return [f"{name}=" for name in used if name not in known]


def is_known_name(name, for_users):
    root, *rest = name.split(".")
    if rest and root in MODULES:
        return resolves(MODULES[root] + name) or f'"{name}"' in package_text()  # a logger
    if rest and root in LIBRARIES and resolves(name):
        return True
    if re.search(r"\b[a-z]+[A-Z]", name):  # Laminar has no names in mixedCase
        return True
    if name.islower() or rest:
        known = public_words() if for_users else source_words()
        # Words without an underscore are also columns, values and the names of variables.
        return set(rest) <= known if rest else name in known or "_" not in name
    return name in source_words() or re.fullmatch(r"[A-Z\d]+", name)  # a keyword of SQL


def unknown_in_span(span, for_users):
    yield from unknown_flags(span, for_users)
    yield from unknown_keywords(span)
    if re.fullmatch(rf"[\w./]+\.py|({'|'.join(FOLDERS)})/[\w./]+", span):
        if not any(path.endswith("/" + span.rstrip("/")) for path in paths()):
            yield span
    elif target := re.match(r"make ([a-z-]+)", span):
        if f"\n{target[1]}:" not in sources()["/Makefile"]:
            yield target[0]
    elif name := re.match(r"([A-Za-z]\w*(?:\.[A-Za-z_]\w*)*)(\(|$)", span):
        is_file = f"/{span}" in paths()
        if not is_file and not is_known_name(name[1], for_users):
            yield name[1]


def unknown_in_program(code):
    for node in ast.walk(ast.parse(code)):
        if isinstance(node, ast.Call):
            name = ast.unparse(node.func)
            if re.fullmatch(r"(laminar|flow|kafka|node|context)\.[\w.]+|\w+Config", name):
                arguments = ", ".join(f"{it.arg}=…" for it in node.keywords if it.arg)
                yield from unknown_in_span(f"{name}({arguments})", for_users=True)


def unknown_names(text, *, for_users):
    block = re.compile(r"^ *```(\S*)\n(.*?)```", re.DOTALL | re.MULTILINE)
    found = []
    for language, code in block.findall(text):
        if language == "python":
            found += unknown_in_program(code)
        for command in re.findall(r"^laminar [a-z].*", code.replace("\\\n", ""), re.MULTILINE):
            found += unknown_flags(command, for_users)
    for span in re.findall(r"`([^`]+)`", block.sub("", text)):
        found += unknown_in_span(" ".join(span.split()), for_users)
    return set(found)


@cache
def unknown_on(page):
    text = page.read_text()
    if page == CHANGELOG:  # earlier sections describe earlier releases
        text = text.split("\n## ")[1]
        text = re.sub(r"(?m)^\|[^|]*", "", text)  # a table's first column has removed names
    for_users = not FOR_CONTRIBUTORS.match(str(page.relative_to(ROOT)))
    return unknown_names(text, for_users=for_users)


MANUAL = [CHANGELOG, *PROJECT_PAGES, *(page for page in PAGES if page.name != "api.md")]
"""Sphinx resolves the names of the API page."""


def test_each_name_in_the_manual_exists():
    unknown = {str(page.relative_to(ROOT)): unknown_on(page) - EXEMPT for page in MANUAL}
    assert {page: names for page, names in unknown.items() if names} == {}


def test_each_exception_is_needed():
    assert EXEMPT - set().union(*map(unknown_on, MANUAL)) == set()


@pytest.mark.parametrize(
    ("text", "unknown"),
    [
        ("Declare its type with `csv_types`.", "csv_types"),
        ('Pass `csv_types={"a": "text"}`.', "csv_types="),
        ('Call `flow.files("in/", sort_by="id")`.', "sort_by="),
        ('```python\nlaminar.sql(query, csv=laminar.CsvOptions(null="NA"))\n```', "null="),
        ("Pass `--csv-kinds`.", "--csv-kinds"),
        ("```bash\nlaminar sql 'select 1' \\\n    --split-hot-keys\n```", "--split-hot-keys"),
        ("Run `laminar repartition`.", "laminar repartition"),
        ("Call `laminar.files`.", "laminar.files"),
        ("Call `flow.run_shuffle`.", "flow.run_shuffle"),
        ("Call `node.start_exchange(name)`.", "node.start_exchange"),
        ("It raises `MissingSinkError`.", "MissingSinkError"),
        ("See `examples/missing.py`.", "examples/missing.py"),
        ("Run `make everything`.", "make everything"),
    ],
)
def test_a_wrong_name_in_a_guide_is_found(text, unknown):
    assert unknown_names(text, for_users=True) == {unknown}
