"""The destination of an output, and the finished files that are published there."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from laminar.io.output_options import OutputOptions
from laminar.storage.cloud.bucket import Upload


@dataclass(frozen=True, slots=True, kw_only=True)
class Target:
    """Where an output is published, and how."""

    out: Path | str
    """A folder, or the URI of a prefix in a bucket."""
    writing: OutputOptions
    columns: tuple[str, ...] | None = None
    """The columns to write; None for all."""
    overwrite: bool = False
    resume: bool = False
    is_shuffle: bool = True


@dataclass(frozen=True, slots=True)
class File:
    """A finished file of the output."""

    name: str
    partition: int
    rows: int
    size_bytes: int
    receipt: str
    """In a folder, the file's fingerprint; in a bucket, the data that completes its upload."""


def receipt_of(upload: Upload, parts: Sequence[str]) -> str:
    """The receipt needed to complete an upload: its id and the tags of its parts."""
    return " ".join([upload.id, *parts])


def upload_of(file: File) -> tuple[Upload, list[str]]:
    """The upload and the parts of a file's receipt."""
    upload, *parts = file.receipt.split(" ")
    return Upload(file.name, upload), parts
