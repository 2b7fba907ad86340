"""The hosts of :mod:`benchmarks.lan`, and marks that skip a test where they cannot be made."""

import shutil

import pytest

from benchmarks.lan import Lan, LanError, probe_support

__all__ = ["Lan", "LanError", "missing", "needs"]

_why_not = probe_support().unsupported_reason
missing = pytest.mark.skipif(bool(_why_not), reason=f"NOT TESTED ON REAL HOSTS: {_why_not}")


def needs(command: str) -> pytest.MarkDecorator:
    """Skip a test, and say so, if ``command`` is not installed."""
    reason = f"NOT TESTED ON REAL HOSTS: no `{command}` on the path"
    return pytest.mark.skipif(shutil.which(command) is None, reason=reason)
