"""Chooses the output folder of a job that names only its table."""

from __future__ import annotations

import hashlib
import secrets
from collections.abc import Iterable, Iterator, Sequence
from urllib.parse import unquote, urlsplit

from laminar.batch.request.inputs import STREAM
from laminar.batch.request.options import Name
from laminar.batch.request.spec import NamedInput, normalized_resume
from laminar.errors import ConfigError
from laminar.io.commit.tables import load_table
from laminar.io.location import below, display_name, location
from laminar.io.naming import TABLE_FOLDER
from laminar.io.output_options import OutputOptions
from laminar.support.option_names import spell
from laminar.support.paths import expanded, is_uri


def out_or_default(
    out: Name | None,
    writing: OutputOptions,
    inputs: Sequence[NamedInput],
    *,
    resume: bool | str = False,
    function: str = "",
    query: Iterable[object] = (),
) -> str:
    """``out``, or else a folder among the data files of the job's table.

    The folder depends on the named partition and on the name of the ``function``, so different jobs
    leave each other's unfinished work alone, and a retry finds its own. A prefix of a bucket has
    one owner at a time, so it also depends on the run's name, the inputs and the ``query``. The
    exception is runs that replace the same rows: each must discard the work of the others.

    Raises :class:`~laminar.errors.ConfigError` and :class:`~laminar.errors.OutputError`.
    """
    if out is not None:
        return expanded(out, spell("--out"))
    if writing.table is None:
        raise ConfigError(f"{spell('--out')} is required without {spell('--table')}")
    kind, _, place = writing.table.partition(":")
    table_folder = place if kind == "delta" else load_table(writing).folder
    if table_folder.lower().startswith("file:"):
        table_folder = unquote(urlsplit(table_folder).path)
    traits: list[object] = [sorted(map(str, writing.named_partition)), function]
    if is_uri(table_folder) and not (writing.named_partition or writing.replace_rows):
        traits.append(normalized_resume(resume) or True)  # the first run need not pass True
        traits += [*query, *_traits_of(inputs)]
    digest = hashlib.blake2b(ascii(traits).encode(), digest_size=8).hexdigest()
    return below(table_folder, f"{TABLE_FOLDER}{digest}")


def _traits_of(inputs: Sequence[NamedInput]) -> Iterator[object]:
    for named_input in inputs:
        yield named_input.reading.where
        for source in named_input.sources:
            is_in_memory = source == STREAM
            yield secrets.token_hex() if is_in_memory else display_name(location(source))
