"""Reads passwords and tokens from the files that settings name."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from laminar.errors import ConfigError

_BYTES_MAX: Final = 4096


def read_secret(path: str, name: str) -> str:
    """Return the single line of the ``name`` file at ``path``. Errors never show the content."""
    try:
        with Path(path).open("rb") as file:
            data = file.read(_BYTES_MAX + 1)
    except OSError as error:
        raise ConfigError(f"cannot read the {name} file {path}: {error.strerror}") from error
    secret = data.decode("utf-8-sig", "surrogateescape").strip()
    if not secret or not secret.isprintable() or len(data) > _BYTES_MAX:
        raise ConfigError(
            f"the {name} file {path} must hold one line of UTF-8, of at most {_BYTES_MAX} bytes"
        )
    return secret
