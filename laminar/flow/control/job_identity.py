"""What identifies a job if its store is lost; see :mod:`..connectors.output_check`.

Tables and topics keep these digests, so their inputs must not change between releases.
"""

from __future__ import annotations

import json
import os
import re
from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from laminar.flow.connectors.file_sources import Files
from laminar.flow.connectors.output_check import Registration
from laminar.flow.connectors.sources import Batches, Source
from laminar.flow.connectors.watching.source import Folder
from laminar.flow.control.traits import digest, target_of, traits_of
from laminar.flow.stream import DEFAULT_NAME
from laminar.state.snapshot import Json
from laminar.storage.store import Store

_MODIFICATION_TIME: Final = re.compile(r'(": "\d+) -?\d+(?= )')
"""The second word of a file's fingerprint."""


def registrations_of(
    job: str, store: Store, planned: Sequence[tuple[Source, Json]]
) -> tuple[Registration, ...]:
    """The registrations of a job. Each source comes with what it has planned.

    The first is that of release 0.6. The others are for the paths as they are spelled, and for the
    places to which they lead. They ignore the content of files, since an input may have grown.
    """
    sources, place = [source for source, _ in planned], str(store).rstrip("/")
    files = [facts if isinstance(source, Files) else None for source, facts in planned]
    details = [_detail_of(source, job) for source in sources]
    return (
        _registration(job, place, sources, files),
        _registration(job, place, sources, details),
        _registration(job, _real(place), list(map(_without_links, sources)), details),
    )


def _registration(
    job: str, store: str, sources: Sequence[Source], files: Sequence[Json]
) -> Registration:
    described = []
    for source, facts in zip(sources, files, strict=True):
        traits = traits_of(source) if target_of(source) else source.kind
        described.append(json.dumps([traits, facts], sort_keys=True))
    exact = repr([job, *sorted(described)])
    timeless = _MODIFICATION_TIME.sub(r"\1", exact)
    return Registration(digest(timeless), digest(store + exact))


def _detail_of(source: Source, job: str) -> str | None:
    """What tells apart sources of one kind and location."""
    if isinstance(source, Folder):
        return source.wanted.pattern
    if job != DEFAULT_NAME or target_of(source):
        return None
    # Without a location or a job name, only the name of the user's code is left.
    code = source.function if isinstance(source, Batches) else source
    return str(getattr(code, "__name__", type(code).__name__))


def _without_links(source: Source) -> Source:
    if isinstance(source, Files):
        return replace(source, inputs=tuple(map(_real, source.inputs)))
    return replace(source, path=_real(source.path)) if isinstance(source, Folder) else source


def _real(place: str) -> str:
    return os.path.realpath(place) if os.path.isabs(place) else place
