"""Code that runs in every worker process before the worker does."""

from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest


@contextmanager
def worker_hook(code):
    with TemporaryDirectory() as folder, pytest.MonkeyPatch.context() as patch:
        Path(folder, "sitecustomize.py").write_text(code)
        patch.setenv("PYTHONPATH", folder)
        yield
