"""The checks before a job resumes: its manifest is intact, and its options and inputs are the same.

The manifests of ``laminar shuffle`` and of ``map_partitions`` share this module. The keys of
:data:`OPTIONS` are stored, so they never change.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import replace
from operator import attrgetter
from typing import Any, Final

import msgspec

from laminar.batch.request.spec import JobSpec, encodable
from laminar.batch.summary import Summary
from laminar.errors import NewerFormatError, ResumeError
from laminar.io.commit.outputs import MISLED
from laminar.io.read.plan import Division, Plan
from laminar.support.option_names import spell
from laminar.support.redaction import without_secrets

OPTIONS: Final = {
    "--resume-name": "resume_name",
    "INPUT": "inputs",
    "--seed": "seed",
    "permutation version": "permutation_version",
    "--by": "by",
    "--partitions": "partitions",
    "--hash": "hash",
    "--workers": "workers",
    "--format": "output_format",
    "--compression": "codec",
    "--select": "reading.select",
    "--where": "reading.where",
    "--union-by-name": "reading.union_by_name",
    "--input-format": "reading.format",
    "--csv-delimiter": "reading.csv.delimiter",
    "--csv-skip": "reading.csv.skip_lines",
    "--csv-names": "reading.csv.names",
    "--csv-null": "reading.csv.nulls",
    "--csv-strict-nulls": "reading.csv.strict_nulls",
    "--csv-types": "reading.csv.types",
    "--csv-all-text": "reading.csv.all_text",
    "--csv-decimal-comma": "reading.csv.decimal_comma",
    "--csv-encoding": "reading.csv.encoding",
    "--csv-quote": "reading.csv.quote",
    "--csv-escape": "reading.csv.escape",
    "--csv-trim": "reading.csv.trim",
    "--csv-thousands": "reading.csv.thousands",
    "--csv-date-order": "reading.csv.date_order",
    "--folder-types": "reading.folder_types",
    "--json-types": "reading.json_types",
    "--bad-rows": "reading.bad_rows",
    "--sort-by": "writing.sort_by",
    "--partition-by": "writing.partition_by",
    "--partition-by expression": "writing.expressions",
    "--row-group-rows": "writing.row_group_rows",
    "--file-size": "writing.file_bytes",
    "--split-hot-keys": "writing.split_hot_keys",
    "--append": "writing.append",
    "--table": "writing.table",
    "--replace-rows": "writing.replace_rows",
    "--replace-partitions": "writing.replace_partitions",
    "--replace-only": "writing.named_partition",
}
"""Options that must not change on resume, and their attributes in a ``JobSpec``.

An option that a manifest lacks had its default value.
"""

_URI_OPTIONS: Final = ("--table", "--bad-rows")


def with_checksum(stored: object) -> bytes:
    """Serialize a manifest as a checksum line, followed by JSON."""
    body = json.dumps(msgspec.to_builtins(stored, enc_hook=encodable)).encode()
    return _digest(body) + b"\n" + body


@contextmanager
def checked_json(text: bytes, path: str) -> Iterator[Any]:
    """Verify and parse a manifest that :func:`with_checksum` has serialized, and yield its JSON.

    Raises :class:`~laminar.errors.ResumeError` if the checksum is wrong, or if the ``with`` block
    fails to convert the JSON. The error names ``path``.
    """
    damaged = ResumeError(f"{path} is damaged")
    digest, _, body = text.partition(b"\n")
    if digest != _digest(body):
        raise damaged
    try:
        yield json.loads(body)
    except NewerFormatError:  # a ValueError too
        raise
    except (ValueError, KeyError, TypeError) as error:
        raise damaged from error


def option_values(spec: JobSpec, options: Iterable[str]) -> dict[str, Any]:
    """The values in ``spec`` of some keys of :data:`OPTIONS`, as a manifest stores them."""
    values = without_credentials(stored_values(spec, OPTIONS))
    return {option: values[option] for option in options}


def check_same(before: Mapping[str, Any], now: Mapping[str, Any], owner: str = "") -> None:
    """Raise :class:`~laminar.errors.ResumeError` if an option has changed.

    ``owner`` follows the option's name in the message, such as ``" of input 'orders'"``.
    """
    for option, value in now.items():
        if before.get(option) != value:
            name = " ".join(spell(word) if word[0] == "-" else word for word in option.split())
            raise ResumeError(
                f"{name}{owner} was {_format_value(before.get(option))} and is "
                f"{_format_value(value)}"
            )


def stored_values(source: object, attributes: Mapping[str, str]) -> dict[str, Any]:
    """Read attributes of ``source``; ``attributes`` maps each key of the result to a dotted path.

    The values make a round trip through JSON, so they compare equal to the values of a manifest.
    """
    values = {key: attrgetter(path)(source) for key, path in attributes.items()}
    text = json.dumps(msgspec.to_builtins(values, enc_hook=encodable))
    return dict(json.loads(text))


def without_credentials(options: dict[str, Any]) -> dict[str, Any]:
    """A copy of ``options`` in which no URI has credentials."""
    redacted = options.copy()
    for option in _URI_OPTIONS:
        if options.get(option):
            redacted[option] = without_secrets(options[option])
    redacted["INPUT"] = list(map(without_secrets, options["INPUT"]))
    return redacted


async def with_restarts(run: Callable[[Sequence[str], bool], Awaitable[Summary]]) -> Summary:
    """Run a job again if earlier work does not fit, or if a sample of the input has misled it.

    ``run`` gets the warnings to show, and whether it must conclude nothing from samples.
    """
    warnings: list[str] = []
    try:
        try:
            return await run(warnings, False)
        except ResumeError as error:  # the output has discarded that work
            warnings.append(f"starting over instead of resuming: {error}")
        return await run(warnings, False)
    except MISLED as error:
        summary = await run(warnings, True)
        return replace(summary, notes=(*summary.notes, f"read twice: {error}"))


def fingerprints_of(plan: Plan) -> dict[str, str]:
    """The fingerprint of each file that has rows to read."""
    return {without_secrets(split.source): split.fingerprint for split in plan.splits}


def division_of(plan: Plan) -> Division:
    """The splits of a plan, as a manifest stores them."""
    return tuple(
        (without_secrets(split.source), split.pieces, split.size_bytes) for split in plan.splits
    )


def changed_files(before: Mapping[str, str], now: Mapping[str, str]) -> Iterator[str]:
    """Yield a message for each file that differs between two results of :func:`fingerprints_of`."""
    for source, fingerprint in now.items():
        if source not in before:
            yield f"{source} was added to the inputs"
        elif before[source] != fingerprint:
            yield f"{source} has changed"
    for source in before.keys() - now.keys():
        yield f"{source} was removed from the inputs"


def _format_value(value: object) -> str:
    if value in (None, [], {}):
        return "not given"
    if isinstance(value, list):
        return ",".join(map(str, value))
    return str(value)


def _digest(body: bytes) -> bytes:
    return hashlib.blake2b(body, digest_size=16).hexdigest().encode()
