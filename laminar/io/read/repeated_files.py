"""Keeps the rows of a file from being read twice."""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Iterable
from functools import cache
from typing import Final

from laminar.errors import InputError
from laminar.io.hive import keys_of
from laminar.io.location import shown_name
from laminar.io.read.sources import COMPRESSED, SourceFile, local_path

_COMPRESSION: Final = re.compile(
    rf"({'|'.join(map(re.escape, COMPRESSED))})(?=\?|$)", re.IGNORECASE
)


def each_once(files: Iterable[SourceFile], notes: set[str]) -> list[SourceFile]:
    """Raises :class:`~laminar.errors.InputError` for a file beside its compressed copy."""
    found: dict[object, SourceFile] = {}
    plain: dict[str, str] = {}
    repeated, real = [], cache(os.path.realpath)
    for file in files:
        if found.setdefault(_identity(file, real), file) is not file:
            repeated.append(file.name)
        first = plain.setdefault(_COMPRESSION.sub("", file.name), file.name)
        if first != file.name and file.rules.since_0_8:
            raise InputError(
                f"{shown_name(first)} and {shown_name(file.name)} may have the same rows: delete "
                "or rename one, or select the files with a glob"
            )
    if repeated:
        notes.add(
            "files that are named twice, or are in a folder and in a link to it, are read once; "
            f"Spark reads them twice: {len(repeated):,}, such as {shown_name(repeated[0])}"
        )
    return list(found.values())


def _identity(file: SourceFile, realpath: Callable[[str], str]) -> object:
    """A directory entry and its partition values. Links to one file are different entries."""
    local = local_path(file.name)
    if local is None:
        return file.name
    if not file.rules.since_0_3:
        return os.path.realpath(local)
    folder, name = os.path.split(local)
    # A relative path does not show the keys above it, so only those that links change count.
    real = os.path.join(realpath(folder), name)
    keys = keys_of(local) if file.keys is None and "=" in local else ()
    return real, frozenset(keys).difference(keys_of(real) if keys else ())
