"""Asynchronous tests run on one of the event loops that Laminar supports, or on each of them."""

import gc
import logging
import math
import os
import re
import signal
import subprocess
from collections import Counter, defaultdict
from functools import partial
from zlib import crc32

import hypothesis
import pytest

from laminar.hosting import user_modules
from tests import no_metadata
from tests.fork_server import client as fork_server

BACKENDS = {
    "asyncio": ("asyncio", {"use_uvloop": False}),
    "uvloop": ("asyncio", {"use_uvloop": True}),
    "trio": ("trio", {}),
}

FRESH_PROCESSES = {"fresh_processes", "nightly"}
"""Tests with one of these marks do not use the fork servers."""

BEYOND_QUICK = {"slow", "interop", "skipif"}
"""Only cases with one of these marks are sampled. Those on Ray and Dask have ``skipif``."""

FORK_SERVERS = pytest.StashKey[fork_server.ForkServers]()
SUITE_PACKAGES = {"tests", "benchmarks", "fuzz", "docs"}

LOOP_ID = re.compile(rf"(?<=[\[-])({'|'.join(BACKENDS)})(?=[]-])")

# Examples are the same in every run, so that failures are reproducible.
# HYPOTHESIS_PROFILE=explore looks for new ones, as `make nightly` does.
hypothesis.settings.register_profile(
    "repeatable", derandomize=True, deadline=None, max_examples=50, print_blob=True
)
hypothesis.settings.register_profile("explore", deadline=None, max_examples=2000)
hypothesis.settings.load_profile(os.environ.get("HYPOTHESIS_PROFILE", "repeatable"))

# numpy starts a thread per core in each of the hundreds of processes that tests start, for
# matrices that none of them multiplies.
os.environ.setdefault("OPENBLAS_NUM_THREADS", "1")

os.environ.update(no_metadata.ENVIRONMENT)

# With the default of 700, the collector takes a twentieth of the time of the tests.
gc.set_threshold(50_000)


# The programs under test would inherit signals ignored by nohup or a background shell.
for number in (signal.SIGINT, signal.SIGHUP):
    if signal.getsignal(number) is signal.SIG_IGN:
        signal.signal(number, signal.SIG_DFL)


def pytest_addoption(parser):
    parser.addoption(
        "--every-loop", action="store_true", help="run every asynchronous test on each event loop"
    )


@pytest.hookimpl(wrapper=True)
def pytest_pycollect_makeitem():
    """Leave a fixed third of the cases of a ``sampled`` test to CI; the rest are nightly."""
    collected = yield
    if not isinstance(collected, list):
        return collected
    cases = defaultdict(list)
    for item in collected:
        marks = {mark.name for mark in item.iter_markers()}
        if "sampled" in marks and marks & BEYOND_QUICK and "nightly" not in marks:
            cases[LOOP_ID.sub("", item.name)].append(item)
    names = sorted(cases, key=lambda name: crc32(name.encode()))
    for name in names[math.ceil(len(names) / 3) :]:
        for item in cases[name]:
            item.add_marker(pytest.mark.nightly)
    return collected


@pytest.hookimpl(trylast=True)  # choose among the selected tests only
def pytest_collection_modifyitems(config, items):
    """Keep one event loop for each asynchronous test, unless it is marked ``every_loop``.

    The loop is chosen by a hash of its name, so that each loop gets a third of all tests.
    """
    if config.getoption("--every-loop"):
        return
    variants = defaultdict(list)
    for item in items:
        every = item.get_closest_marker("every_loop")
        variants[item.nodeid if every else LOOP_ID.sub("", item.nodeid)].append(item)
    kept = {same[crc32(name.encode()) % len(same)] for name, same in variants.items()}
    config.hook.pytest_deselected(items=[item for item in items if item not in kept])
    items[:] = filter(kept.__contains__, items)


def pytest_collection_finish():
    # Thousands of collected tests make a full collection a pause of 0.2 s in whatever test it hits.
    gc.collect()
    gc.freeze()


def pytest_xdist_auto_num_workers():
    """More workers than cores: some always wait for a process, a socket or a time-out."""
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count()
    return cores + (cores + 1) // 2


def pytest_sessionfinish():
    gc.unfreeze()


def pytest_configure(config):
    if fork_server.IS_SUPPORTED:
        config.stash[FORK_SERVERS] = fork_server.ForkServers()
        config.add_cleanup(config.stash[FORK_SERVERS].close)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    """Make workers cheap for a test and for its fixtures, whatever their scope.

    Nightly runs, which include ``--every-loop``, start every process as a user does.
    """
    marks = {mark.name for mark in item.iter_markers()}
    is_fresh = item.config.getoption("--every-loop") or marks & FRESH_PROCESSES
    with pytest.MonkeyPatch.context() as patch:
        if fork_server.IS_SUPPORTED and not is_fresh:
            patch.setattr(subprocess, "_fork_exec", item.config.stash[FORK_SERVERS].fork_exec)
            patch.setattr(user_modules, "_is_users", partial(_is_users_for, item.module))
        return (yield)


def _is_users_for(test_module, spec, is_users=user_modules._is_users):
    """The rest of the suite counts as a library: otherwise each job would read all its files."""
    is_in_suite = spec.name.partition(".")[0] in SUITE_PACKAGES
    if is_in_suite and spec.name != test_module.__name__:
        return False
    return is_users(spec)


def pytest_terminal_summary(terminalreporter):
    """Report each missing dependency once, with how to install it."""
    reasons = [report.longrepr[2] for report in terminalreporter.stats.get("skipped", ())]
    lacking = Counter(reason for reason in reasons if "NOT TESTED" in reason)
    if lacking:
        terminalreporter.section("not tested on this machine")
    for reason, tests in lacking.items():
        terminalreporter.line(f"{tests} tests: {reason.removeprefix('Skipped: ')}")


@pytest.fixture(params=BACKENDS.values(), ids=BACKENDS.keys())
def anyio_backend(request):
    return request.param


@pytest.fixture(autouse=True)
def _restore_logger():
    """``laminar node`` configures the logger for the rest of its process, which tests share."""
    logger = logging.getLogger("laminar")
    handlers, level = logger.handlers[:], logger.level
    yield
    logger.handlers, logger.propagate = handlers, True
    logger.setLevel(level)
