"""Exhaustive model checking of the protocol; see ``model/src/main.rs``."""

import shutil
import subprocess
from pathlib import Path

import pytest

MODEL = Path(__file__).parent / "model"


@pytest.mark.nightly
@pytest.mark.timeout(1800)
@pytest.mark.skipif(
    shutil.which("cargo") is None,
    reason="NOT TESTED WITH stateright: no `cargo` on the path (https://rustup.rs)",
)
def test_the_model_is_safe_and_planted_bugs_are_found(pytestconfig):
    target = pytestconfig.cache.mkdir("model")
    command = ["cargo", "run", "--quiet", "--release", "--locked", "--target-dir", str(target)]
    result = subprocess.run(command, cwd=MODEL, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr
