"""Runs the last release's own tests of public behaviour against the current code.

::

    python -m tests.compat.gate [--release COMMIT] [--tests COUNT|all] [PYTEST_ARGUMENT...]

``corrected/COMMIT.toml`` lists the tests that must fail, each with the wrong result that it
asserts. This module is also the pytest plugin of that run.
"""

import argparse
import json
import os
import subprocess
import sys
import tomllib
from collections import defaultdict
from itertools import chain, zip_longest
from pathlib import Path
from tempfile import TemporaryDirectory
from zlib import crc32

import pytest

from tests.compat import public_tests
from tests.compat.releases import PROJECT, RELEASES, record, release, unpack

SAMPLED_TESTS = 350
CORRECTED = Path(__file__).with_name("corrected")

# Runs in the release. An internal module may hold a public object, or give it another name.
PUBLIC_NAMES = """
import json, pkgutil, sys
exports, imports = json.load(sys.stdin)
def resolve(name):
    try:
        return pkgutil.resolve_name(name)
    except (AttributeError, ImportError):
        return None
by_identity = {id(it): name for name in exports if callable(it := resolve(name))}
found = {name: by_identity.get(id(resolve(name))) for name in imports}
print(json.dumps({name: public for name, public in found.items() if public}))
"""


def public_names(commit, tests):
    """For each ``module:name`` that is public in the release, the name that is promised."""
    paths = [line.split()[0] for line in record(commit) if line.startswith("laminar")]
    modules = [path.removesuffix(":") for path in paths if path.endswith(":")]
    exports = [path for path in paths if path.partition(":")[2].isidentifier()]
    exports.sort(key=len, reverse=True)  # of several names, the shortest is chosen
    request = json.dumps([exports, sorted(public_tests.laminar_imports(tests))])
    aliases = json.loads(release(commit).run("-c", PUBLIC_NAMES, input=request))
    submodules = [":".join(module.rsplit(".", 1)) for module in modules if "." in module]
    return aliases | {name: name for name in (*exports, *submodules)}


def corrected_results(path):
    """The wrong result that each listed test asserts. A release may have no list."""
    entries = tomllib.loads(path.read_text()).get("corrected", ()) if path.exists() else ()
    return {test: entry["wrong_result"] for entry in entries for test in entry["tests"]}


def sample(names, count):
    """A fixed choice of ``count`` tests: files take turns, and so do the functions of a file."""

    def in_turns(groups):
        return [name for name in chain.from_iterable(zip_longest(*groups)) if name]

    files = defaultdict(lambda: defaultdict(list))
    for name in sorted(names, key=lambda name: crc32(name.encode())):
        files[name.partition("::")[0]][name.partition("[")[0]].append(name)
    return set(in_turns(in_turns(functions.values()) for functions in files.values())[:count])


def _name(node_id):
    """The name that the test has in the release."""
    return "tests" + node_id.removeprefix(public_tests.PACKAGE)


class Gate:
    """Selects the tests, and fails the run unless each listed test has failed."""

    def __init__(self, config):
        self._config = config
        self._corrected = corrected_results(Path(config.getoption("--corrected")))
        self._unconfirmed = set() if config.option.keyword else set(self._corrected)

    @pytest.hookimpl(wrapper=True)  # after the choice of marks and event loops
    def pytest_collection_modifyitems(self, items):
        yield
        if (count := self._config.getoption("--tests")) != "all":
            quick = [_name(item.nodeid) for item in items if not item.get_closest_marker("slow")]
            chosen = sample(quick, int(count)) | self._corrected.keys()
            items[:] = [item for item in items if _name(item.nodeid) in chosen]
        for item in items:
            if wrong_result := self._corrected.get(_name(item.nodeid)):
                item.add_marker(pytest.mark.xfail(reason=wrong_result, strict=True))

    def pytest_runtest_logreport(self, report):
        if report.skipped and hasattr(report, "wasxfail"):
            self._unconfirmed.discard(_name(report.nodeid))

    def pytest_sessionfinish(self, session):
        is_worker = hasattr(self._config, "workerinput")
        if self._unconfirmed and not is_worker:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    def pytest_terminal_summary(self, terminalreporter):
        for name in sorted(self._unconfirmed):
            terminalreporter.line(f"listed as corrected, but passes or does not exist: {name}")


def pytest_addoption(parser):
    parser.addoption("--corrected", help="the list of expected failures")
    parser.addoption("--tests", default="all", help="how many tests to run")


def pytest_configure(config):
    config.pluginmanager.register(Gate(config))


def run(tests, corrected, *arguments):
    """Run the folder ``tests`` with the current code and pytest settings; return the exit code."""
    root = tests.parent
    command = [sys.executable, "-m", "pytest", "-p", "tests.conftest", "-p", "tests.compat.gate"]
    command += [f"--config-file={PROJECT / 'pyproject.toml'}", f"--rootdir={root}"]
    command += [f"--confcutdir={root}", f"--corrected={corrected}", tests.name, *arguments]
    # A program that uses a deprecated name keeps working.
    command += ["-W", "ignore::DeprecationWarning"]
    environment = os.environ | {"PYTHONPATH": os.pathsep.join([str(PROJECT), str(root)])}
    return subprocess.call(command, cwd=root, env=environment)


def main():
    parser = argparse.ArgumentParser(allow_abbrev=False)
    parser.add_argument("--release", default=RELEASES[-1], choices=RELEASES)
    parser.add_argument("--tests", default=SAMPLED_TESTS)
    options, arguments = parser.parse_known_args()
    with TemporaryDirectory(prefix="laminar-gate-") as folder:
        root = Path(folder).resolve()
        unpack(options.release, root, "tests", "examples", "docs", "README.md", "pyproject.toml")
        public = public_names(options.release, root / "tests")
        tests = public_tests.keep_public(root / "tests", public)
        corrected = CORRECTED / f"{options.release}.toml"
        return run(tests, corrected, f"--tests={options.tests}", *arguments)


if __name__ == "__main__":
    sys.exit(main())
