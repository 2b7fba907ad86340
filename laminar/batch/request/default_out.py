"""Chooses the output folder of a job that names only its table."""

from __future__ import annotations

import hashlib
import os
import secrets
from collections.abc import Iterable, Sequence
from typing import Final
from urllib.parse import unquote, urlsplit

from laminar.batch.request.inputs import STREAM
from laminar.batch.request.options import Name
from laminar.batch.request.spec import NamedInput, normalized_resume
from laminar.errors import ConfigError
from laminar.io.commit.tables import load_table
from laminar.io.location import below, display_name, is_uri, location
from laminar.io.output_options import OutputOptions

FOLDER: Final = "laminar"


def out_or_default(
    out: Name | None,
    writing: OutputOptions,
    inputs: Sequence[NamedInput],
    *,
    resume: bool | str = False,
    query: Iterable[object] = (),
) -> str:
    """``out``, or else a folder among the data files of the job's table.

    A prefix of a bucket has one owner at a time. Each job therefore gets its own, which its retries
    find again; ``query`` has the text and the parameters of a SQL job for that purpose.

    Raises :class:`~laminar.errors.ConfigError` and :class:`~laminar.errors.OutputError`.
    """
    if out is not None:
        return os.fspath(out)
    if writing.table is None:
        raise ConfigError("--out is required without --table")
    kind, _, place = writing.table.partition(":")
    table_folder = place if kind == "delta" else load_table(writing).folder
    if table_folder.lower().startswith("file:"):
        table_folder = unquote(urlsplit(table_folder).path)
    if not is_uri(table_folder):
        return os.path.join(table_folder, FOLDER)

    run_name = normalized_resume(resume) or True  # the first run need not pass resume=True
    traits = [run_name, sorted(writing.named_partition), *query]
    for named_input in inputs:
        traits.append(named_input.reading.where)
        for source in named_input.sources:
            is_in_memory = source == STREAM
            traits.append(secrets.token_hex() if is_in_memory else display_name(location(source)))
    digest = hashlib.blake2b(ascii(traits).encode(), digest_size=8).hexdigest()
    return below(table_folder, f"{FOLDER}-{digest}")
