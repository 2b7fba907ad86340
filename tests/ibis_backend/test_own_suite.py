"""Of Ibis's backend tests that its DataFusion backend passes, ours passes 99 %.

A test that Ibis skips for our backend has not passed.
``IBIS_TESTING_DATA`` names a copy of Ibis's testing-data repository. Without it the tables have
random rows, and both backends fail the tests that expect certain values.
"""

import json
import os
import subprocess
import sys
from pathlib import Path

import ibis
import pytest


def passed_tests(data, listing, *options):
    """They run without a network, because a few would download files."""
    package = Path(ibis.__file__).parent
    command = [sys.executable, "-m", "benchmarks.namespace", sys.executable, "-m", "pytest"]
    command += [f"--config-file={os.devnull}", f"--rootdir={package}", f"--confcutdir={package}"]
    command += ["-p", "no:cacheprovider", "-p", "tests.ibis_backend.own_suite", "-W", "ignore"]
    command += [f"--data={data}", f"--passed={listing}", "--runxfail", "--tb=no", "-rN", *options]
    command += ["-m", "datafusion and not examples", package / "backends" / "tests"]
    subprocess.run(command, cwd=Path(__file__).parents[2], check=False)
    return set(json.loads(listing.read_text()))


@pytest.mark.nightly
@pytest.mark.timeout(1800)
def test_ours_passes_what_datafusion_passes(tmp_path):
    data = os.environ.get("IBIS_TESTING_DATA") or tmp_path
    theirs = passed_tests(data, tmp_path / "datafusion.json")
    failed = theirs - passed_tests(data, tmp_path / "laminar.json", "--laminar")
    assert len(theirs) > 1200
    assert 100 * len(failed) <= len(theirs), sorted(failed)
