"""What identifies a job if its store is lost; see :mod:`..connectors.output_check`.

Tables and topics keep these digests, so their inputs must not change between releases.
"""

from __future__ import annotations

import json
import math
import os
import re
import time
from collections.abc import Sequence
from dataclasses import replace
from datetime import datetime
from functools import partial
from typing import Final

from laminar.flow.connectors.file_sources import Files
from laminar.flow.connectors.output_check import JobIdentity, Registration
from laminar.flow.connectors.sources import Source
from laminar.flow.connectors.watching.source import Folder
from laminar.flow.connectors.watching.watcher import CLOCK_SKEW_S_MAX
from laminar.flow.control.traits import digest, target_of, traits_of
from laminar.flow.stream import DEFAULT_NAME
from laminar.state.snapshot import Json
from laminar.storage.store import Store

_MODIFICATION_TIME: Final = re.compile(r'(": "\d+) -?\d+(?= )')
"""The second word of a file's fingerprint."""


def identity_of(job: str, store: Store, planned: Sequence[tuple[Source, Json]]) -> JobIdentity:
    """Each source comes with what it has planned."""
    sources, place = [source for source, _ in planned], str(store).rstrip("/")
    is_unique = job != DEFAULT_NAME and all(map(_may_repeat, sources))
    # The same path may hold other files each day. Without a name, each set of them is another job.
    files = [facts if isinstance(source, Files) else None for source, facts in planned]
    spelled = _registration(job, place, sources, files)
    details = list(map(_pattern_of, sources)) if is_unique else files
    exact = _registration(job, place, sources, details)
    real = _registration(job, _real(place), list(map(_without_links, sources)), details)
    return JobIdentity((spelled, exact, real), is_unique, partial(_oldest_of_all_ns, sources))


def _registration(
    job: str, store: str, sources: Sequence[Source], files: Sequence[Json]
) -> Registration:
    described = []
    for source, facts in zip(sources, files, strict=True):
        traits = traits_of(source) if target_of(source) else source.kind
        described.append(json.dumps([traits, facts], sort_keys=True))
    exact = repr([job, *sorted(described)])
    # Files that differ only in their times may be new data, so they cause a warning, not an error.
    timeless = _MODIFICATION_TIME.sub(r"\1", exact)
    is_known = all(map(target_of, sources))
    return Registration(digest(timeless), digest(store + exact) if is_known else "")


def _may_repeat(source: Source) -> bool:
    """Whether a new job gets the rows that an earlier one got from an equal source."""
    return bool(target_of(source)) and getattr(source, "start", None) != "latest"


def _pattern_of(source: Source) -> str | None:
    return source.wanted.pattern if isinstance(source, Folder) else None


def _oldest_of_all_ns(sources: Sequence[Source]) -> float:
    """Infinite if all sources are empty. If only some are, nothing is known of their input."""
    times = set(map(_oldest_ns, sources))
    return -math.inf if math.inf in times and len(times) > 1 else min(times)


def _oldest_ns(source: Source) -> float:
    if isinstance(source, Files | Folder):
        oldest_ns = source.oldest_ns()
        # Such files may have been dated in the future when they were read, too.
        is_in_future = time.time() + CLOCK_SKEW_S_MAX < oldest_ns / 1e9 < math.inf
        return -math.inf if is_in_future else oldest_ns
    start = getattr(source, "start", None)  # of Kafka, which is an optional extra
    return start.timestamp() * 1e9 if isinstance(start, datetime) else -math.inf


def _without_links(source: Source) -> Source:
    if isinstance(source, Files):
        return replace(source, inputs=tuple(map(_real, source.inputs)))
    return replace(source, path=_real(source.path)) if isinstance(source, Folder) else source


def _real(place: str) -> str:
    return os.path.realpath(place) if os.path.isabs(place) else place
