"""Temporary Arrow files that tasks on many machines write to shared storage."""

from __future__ import annotations

import logging
import os
import platform
import secrets
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

import pyarrow as pa
import pyarrow.fs as pafs

from laminar.arrow.row_sizes import bounded_slices
from laminar.errors import ConfigError, OutputError
from laminar.io.location import below, display_name, shown_name
from laminar.io.naming import BLOCK
from laminar.io.read.sources import on_filesystem, reason
from laminar.io.schema import conform, physical_schema
from laminar.io.write.stream_files import BATCH_BYTES
from laminar.io.write.uploads import open_sink, upload
from laminar.storage.cloud.retries import mark_reached
from laminar.support.access import folder_mode_in, make_own_folder
from laminar.support.forks import unless_forked
from laminar.support.paths import absolute_path, is_uri

log = logging.getLogger(__name__)

REMEDY: Final = "set staging to a folder or URI that every machine can write to"


def parent_of(out: str) -> str:
    """The prefix above a URI, or the nearest existing folder above a path."""
    if not is_uri(out):
        return str(next(filter(Path.is_dir, Path(out).resolve().parents), out))
    place, question, query = out.partition("?")
    parent = place.rstrip("/").rpartition("/")[0]
    if not is_uri(parent):
        raise ConfigError(f"cannot stage the input beside the bucket {display_name(out)}: {REMEDY}")
    return f"{parent}{question}{query}"


@contextmanager
def block_folder(parent: str, purpose: str = "input") -> Iterator[str]:
    """A new hidden folder in ``parent``, deleted on exit."""
    parent = parent if is_uri(parent) else absolute_path(parent)
    folder = below(parent, f".laminar-{purpose}-{secrets.token_hex(8)}")
    with _writing(folder):
        on_filesystem(folder, _create_folder)

    @unless_forked
    def delete() -> None:
        try:
            with suppress(FileNotFoundError):  # an attempt has succeeded without a response
                on_filesystem(folder, lambda files, path: files.delete_dir(path))
        except OSError as error:  # must not replace the job's result
            log.warning("cannot delete %s: %s", shown_name(folder), reason(error))

    try:
        yield folder
    finally:
        delete()


def _create_folder(filesystem: pafs.FileSystem, path: str) -> None:
    """Create a folder; in a bucket, write an empty object into it, to show that it is writable.

    ``create_dir`` would read the properties of the bucket, and write to each folder above ``path``.
    """
    if filesystem.type_name == "local":
        parent = Path(path).parent
        make_own_folder(parent)
        make_own_folder(Path(path), folder_mode_in(parent))
    elif filesystem.type_name in ("s3", "gcs", "abfs"):
        with filesystem.open_output_stream(f"{path}/.keep"):
            pass
    else:
        filesystem.create_dir(path)


@contextmanager
def moved_files(local: Path, parent: str | os.PathLike[str]) -> Iterator[tuple[str, ...]]:
    """Move the files of ``local`` to a :func:`block_folder` in ``parent``."""
    with block_folder(os.fspath(parent)) as folder:
        files = {source: below(folder, source.name) for source in sorted(local.iterdir())}
        for source, target in files.items():
            with _writing(folder):
                with source.open("rb") as file:
                    upload(target, file)
                source.unlink()
        yield tuple(files.values())


def write_block(block: pa.Table, *, folder: str) -> str:
    """Write a block and return its file.

    A retried task writes another file, so read the returned files, not the whole folder.
    """
    schema = physical_schema(block.schema, ()).with_metadata(block.schema.metadata)
    file = below(folder, f"{secrets.token_hex(16)}{BLOCK}")
    mark_reached(folder)
    with _writing(folder), open_sink(file) as sink, pa.ipc.new_stream(sink, schema) as writer:
        for batch in block.to_batches():
            for part in bounded_slices(batch, BATCH_BYTES):
                writer.write_batch(conform(part, schema))
    return file


@contextmanager
def _writing(folder: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise OutputError(
            f"{platform.node()} cannot stage the input in {shown_name(folder)}: "
            f"{reason(error)}; {REMEDY}"
        ) from error
