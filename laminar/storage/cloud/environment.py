"""The state of the process on which cached clients and credentials depend."""

from __future__ import annotations

import os
from importlib.util import find_spec
from typing import Final

_PREFIXES: Final = ("AWS_", "AZURE_", "GOOGLE_", "CLOUD_STORAGE_", "CLOUDSDK_")


def client_context() -> object:
    """What a client depends on besides its options. A fork must not share connections."""
    names = [name for name in os.environ if name.startswith(_PREFIXES)]
    return os.getpid(), tuple((name, os.environ.get(name)) for name in names)


def is_installed(module: str) -> bool:
    """Whether a module of a namespace package, such as ``google.auth``, can be imported."""
    try:
        return find_spec(module) is not None
    except ModuleNotFoundError:  # the namespace is missing too
        return False
