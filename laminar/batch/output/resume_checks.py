"""The checks before a job resumes: its manifest is intact, and its options and inputs are the same.

The manifests of ``laminar shuffle`` and of ``map_partitions`` share this module. The keys of
:data:`OPTIONS` are stored, so they never change.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from operator import attrgetter
from typing import Any, Final

import msgspec

from laminar.batch.request.spec import JobSpec
from laminar.errors import NewerFormatError, ResumeError
from laminar.io.read.plan import Plan
from laminar.io.target import RESTART_REMEDY
from laminar.support.redaction import without_secrets

OPTIONS: Final = {
    "INPUT": "inputs",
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
}
"""Options that must not change on resume, and their attributes in a ``JobSpec``.

An option that a manifest lacks had its default value.
"""

_LOCATIONS: Final = ("--table", "--bad-rows")


def with_checksum(stored: object) -> bytes:
    """A checksum line, followed by JSON."""
    body = json.dumps(msgspec.to_builtins(stored)).encode()
    return _digest(body) + b"\n" + body


@contextmanager
def checked_json(text: bytes, path: str) -> Iterator[Any]:
    """The content of :func:`with_checksum`. If the block cannot convert it, it is damaged too."""
    damaged = ResumeError(f"cannot resume: {path} is damaged: {RESTART_REMEDY}")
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
    """Some of :data:`OPTIONS`, as they are stored."""
    values = without_credentials(stored_values(spec, OPTIONS))
    return {option: values[option] for option in options}


def check_same(before: Mapping[str, Any], now: Mapping[str, Any], owner: str = "") -> None:
    """Raise :class:`~laminar.errors.ResumeError` if an option has changed."""
    for option, value in now.items():
        if before.get(option) != value:
            raise ResumeError(
                f"cannot resume: {option}{owner} was {_format_value(before.get(option))} and is "
                f"{_format_value(value)}: use the same value, or {RESTART_REMEDY}"
            )


def stored_values(of: object, attributes: Mapping[str, str]) -> dict[str, Any]:
    """Attributes by their identifiers, as they are after a round trip through JSON."""
    values = {key: attrgetter(name)(of) for key, name in attributes.items()}
    return dict(json.loads(json.dumps(msgspec.to_builtins(values))))


def without_credentials(options: dict[str, Any]) -> dict[str, Any]:
    """``options`` without the credentials of those that are URIs."""
    places = {key: without_secrets(it) for key in _LOCATIONS if (it := options.get(key))}
    return options | places | {"INPUT": list(map(without_secrets, options["INPUT"]))}


def fingerprints_of(plan: Plan) -> dict[str, str]:
    """The fingerprint of each file that has rows to read."""
    return {without_secrets(split.source): split.fingerprint for split in plan.splits}


def changed_files(before: Mapping[str, str], now: Mapping[str, str]) -> Iterator[str]:
    """The differences between two results of :func:`fingerprints_of`."""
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
    return ",".join(map(str, value)) if isinstance(value, list) else str(value)


def _digest(body: bytes) -> bytes:
    return hashlib.blake2b(body, digest_size=16).hexdigest().encode()
