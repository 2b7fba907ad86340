"""Measures the share of the workers' CPU time that holds the GIL."""

from __future__ import annotations

import shutil
import struct
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from benchmarks.contest import Sample
from benchmarks.process import ChildError, PeerMissing, run_command

HERE = Path(__file__).parent
COUNTS = struct.Struct("QQ")
COMPILE_TIMEOUT_SECONDS = 120.0


def held_percent(run: Callable[[Path], object]) -> Sample:
    """Sample the workers that ``run`` starts; it must put its argument on their ``PYTHONPATH``."""
    if sys.platform != "linux" or shutil.which("cc") is None:
        raise PeerMissing("sampling the GIL requires Linux and a C compiler (cc)")
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        build = ["cc", "-O2", "-shared", "-fPIC", "-o", f"{folder}/sampler.so", f"{HERE}/sampler.c"]
        run_command(build, timeout_seconds=COMPILE_TIMEOUT_SECONDS)
        shutil.copy(HERE / "hook.py", folder / "sitecustomize.py")
        (folder / "counts").write_bytes(bytes(COUNTS.size))
        run(folder)
        released, held = COUNTS.unpack((folder / "counts").read_bytes())
    if not released + held:
        raise ChildError("no worker was sampled")
    return Sample(100 * held / (released + held), {"samples": released + held})
