"""The validated specification of a batch job."""

from __future__ import annotations

import os
import re
from abc import ABC
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from laminar.batch.request.sizing import Sizing, least_memory_bytes
from laminar.errors import ConfigError
from laminar.hosting.cores import WorkerSize, default_workers
from laminar.io.input_options import InputOptions
from laminar.io.location import location
from laminar.io.memory_budget import Budget, divide
from laminar.io.output_options import ICEBERG, OutputFormat, OutputOptions
from laminar.io.read.plan import Layout
from laminar.io.sort_key import SortKey
from laminar.io.target import Target
from laminar.partition.hash_names import HashName, check_hash

if TYPE_CHECKING:
    Location = Path | str
else:

    class Location(ABC):  # noqa: B024 - a union, not an interface
        """``Path | str``, which msgspec can only decode as a single custom type."""

    Location.register(Path)
    Location.register(str)

CHECKPOINT_COUNTS_MAX: Final = 4_000_000
"""Resume checkpoints are disabled when threads times partitions exceeds this. A worker receives one
read from every thread at a time, and a checkpoint records a row count per read and owned partition.
Over all workers, the coordinator would hold gigabytes of counts."""

CODECS: Final[dict[str, tuple[str, ...]]] = {
    "parquet": ("snappy", "zstd", "lz4", "gzip", "brotli", "none"),
    "arrow": ("none", "lz4", "zstd"),
}
"""Codec names per output format; the first one is the default."""


BUCKETS: Final = "s3://, gs:// or az://"

_OUT: Final = re.compile(
    r"(s3a?|gs|gcs|az|abfss?)://[^/]|(?!file:|[a-z][a-z0-9]+:/)", re.IGNORECASE
)


@dataclass(frozen=True, slots=True)
class NamedInput:
    """An argument of a function, or a table of a query."""

    name: str
    sources: tuple[str, ...]
    by: tuple[str, ...]
    """Its key; empty if it is broadcast."""
    reading: InputOptions


@dataclass(frozen=True, slots=True)
class Compute:
    """The named inputs of a function or a query."""

    inputs: tuple[NamedInput, ...]
    choose_partitions: bool
    """Whether the planner replaces ``JobSpec.partitions``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class JobSpec:
    """One repartition job.

    ``inputs`` are files, folders, globs or URIs; ``by`` are the key columns. ``compression``
    is a codec name of the output format, or None for that format's default.
    Raises :class:`~laminar.errors.ConfigError` for an invalid value.
    """

    inputs: tuple[str, ...]
    by: tuple[str, ...] = ()
    """The key; defaults to the ``partition_by`` columns."""
    out: Location
    """A local folder or an object storage URI."""
    reading: InputOptions = InputOptions()  # noqa: RUF009 - a value that never changes
    writing: OutputOptions = OutputOptions()  # noqa: RUF009 - a value that never changes
    partitions: int = 16
    workers: int = field(default_factory=default_workers)
    threads: int = 1
    """Threads per worker that read and split, and as many that encode."""
    memory_limit_bytes: int = 1 << 30
    """Memory limit for row data per worker, excluding the fixed overhead of its process."""
    output_format: OutputFormat = "parquet"
    compression: str | None = None
    overwrite: bool = False
    resume: bool = False
    """Resume from the checkpoint of an interrupted run, if there is one."""
    save_every_s: float = 120.0
    """Minimum interval between resume checkpoints."""
    hash: HashName = "laminar"
    """The function that assigns a key to its partition."""
    compute: Compute | None = None
    """With it, the output is the result of a computation, and keys and filters are per input."""
    sizing: Sizing | None = None
    """The user's options from which the workers, threads and memory limit were derived."""
    spill_dirs: tuple[str, ...] = ()
    """The workers' folders for scratch files; empty for the default place."""

    def __post_init__(self) -> None:
        is_constant = self.compute is not None and not self.compute.inputs  # as SELECT 1 is
        if not (self.inputs or is_constant) or not all(self.inputs):
            raise ConfigError("at least one input file, folder, glob or URI is required")
        if not _OUT.match(str(self.out)):
            raise ConfigError(f"--out must be a local folder or an {BUCKETS} URI: {self.out}")
        object.__setattr__(self, "out", location(str(self.out)))
        if self.reading.select is not None:
            names = (*self.reading.select, *(column.name for column in self.writing.derived))
            reading = replace(self.reading, select=tuple(dict.fromkeys(names)))
            object.__setattr__(self, "reading", reading)
        awaits_table = self.writing.table and not self.writing.partition_by  # see for_table
        if self.by or (self.compute is None and not awaits_table):
            self._check_keys()
        check_hash(self.hash, self.by)
        if self.hash == "spark":
            self._follow_spark()
        Sizing(*self.size, self.partitions)  # checks the ranges
        adding = "--replace-partitions" if self.writing.replace_partitions else "--append"
        if self.writing.append and self.overwrite:
            raise ConfigError(f"{adding} and --overwrite are mutually exclusive")
        if self.writing.append and isinstance(self.out, str):
            raise ConfigError(f"{adding} requires a local folder: for object storage, use --table")
        if self.writing.table is not None:
            self._check_table()
        if not self.save_every_s > 0:
            raise ConfigError(
                f"--save-every must be greater than 0 seconds, got {self.save_every_s:g}"
            )
        self._check_memory()
        self._check_codec()

    @classmethod
    def of_named(
        cls,
        inputs: tuple[NamedInput, ...],
        partitions: int | None,
        size: WorkerSize,
        **options: Any,
    ) -> JobSpec:
        """The job of a function or a query; ``options`` are further fields of it."""
        return cls(
            inputs=tuple(source for one in inputs for source in one.sources),
            compute=Compute(inputs, choose_partitions=partitions is None),
            partitions=1 if partitions is None else partitions,
            **size._asdict(),
            **options,
        )

    def with_inputs(self, inputs: tuple[NamedInput, ...]) -> JobSpec:
        """This job with other named inputs."""
        return replace(self, compute=self.compute and replace(self.compute, inputs=inputs))

    @property
    def named_inputs(self) -> tuple[NamedInput, ...]:
        """None for a shuffle."""
        return self.compute.inputs if self.compute else ()

    @property
    def size(self) -> WorkerSize:
        """The workers, their threads and their memory limit."""
        return WorkerSize(self.workers, self.threads, self.memory_limit_bytes)

    @property
    def cores(self) -> int:
        """The threads of all workers."""
        return self.workers * self.threads

    def resized(self, size: WorkerSize) -> JobSpec:
        """This job with other workers."""
        return replace(self, **size._asdict())

    @property
    def target(self) -> Target:
        """The destination of the output."""
        return Target(
            out=self.out,
            writing=self.writing,
            columns=self.reading.select,
            overwrite=self.overwrite,
            resume=self.resume,
            is_shuffle=self.compute is None,
        )

    def for_table(self, writing: OutputOptions | None) -> JobSpec:
        """This job with its target table's ``writing``, whose partitions are the default key."""
        if writing is None:
            return self
        name = self.hash
        if self.compute is None:
            if not (self.by or writing.partition_by):
                raise ConfigError("--by is required, because the table is not partitioned")
            buckets = [it for it in writing.derived if it.function.startswith(f"{ICEBERG}bucket")]
            # With another hash, every partition would write a file into every bucket.
            if name == "laminar" and any(
                self.by == (it.source,) and it.function.count(":") == 1 for it in buckets
            ):
                name = "iceberg"
        return replace(self, writing=writing, hash=name)

    @property
    def input_specs(self) -> dict[str, JobSpec]:
        """Each named input as a job of its own, which only reads."""
        specs = {}
        for one in self.named_inputs:
            try:
                specs[one.name] = replace(
                    self,
                    inputs=one.sources,
                    by=one.by,
                    reading=one.reading,
                    out=os.devnull,
                    writing=OutputOptions(),
                    output_format="arrow",
                    compression=None,
                )
            except ConfigError as error:
                raise ConfigError(f"input {one.name!r}: {error}") from error
        return specs

    @property
    def has_checkpoints(self) -> bool:
        """Whether a run can be resumed."""
        return self.cores * self.partitions <= CHECKPOINT_COUNTS_MAX

    def _follow_spark(self) -> None:
        if both := set(self.by) & set(self.writing.partition_by):
            raise ConfigError(
                f"Spark cannot bucket by the --partition-by column {min(both)!r}: "
                "name other columns in --by"
            )
        order = tuple(str(SortKey.parse(text, nulls_low=True)) for text in self.writing.sort_by)
        object.__setattr__(self, "writing", replace(self.writing, sort_by=order))

    @property
    def is_spark_table(self) -> bool:
        """Whether Spark can register the output as a bucketed table."""
        return self.hash == "spark" and self.output_format == "parquet" and not self.writing.table

    def _check_table(self) -> None:
        if self.output_format != "parquet":
            raise ConfigError("--table requires Parquet files: omit --format")
        if self.writing.append or self.overwrite:
            raise ConfigError(
                "a --table may still refer to files of an earlier output: use a new folder, "
                "without --append and --overwrite"
            )

    def _check_keys(self) -> None:
        if not self.by:
            object.__setattr__(self, "by", self.writing.partition_by)
        if not self.by or not all(self.by):
            raise ConfigError("--by must name one or more columns, separated by commas")
        for column in self.by:
            if self.by.count(column) > 1:
                raise ConfigError(f"--by names column {column!r} twice")
        for option, columns in (
            ("--by", self.by),
            ("--sort-by", [key.column for key in self.writing.order]),
            ("--partition-by", self.writing.partition_by),
        ):
            for column in columns:
                if self.reading.select is not None and column not in self.reading.select:
                    raise ConfigError(
                        f"--select leaves out {column!r}, which {option} needs: add it"
                    )

    @property
    def least_memory_bytes(self) -> int:
        """The minimum memory limit for these workers and partitions; the input may need more."""
        # A function writes one partition at a time.
        return least_memory_bytes(1 if self.compute else self.partitions, self.workers)

    def budget(self, layout: Layout, columns: int) -> Budget:
        """How a worker divides its memory for an input of ``columns`` columns."""
        return divide(
            self.memory_limit_bytes,
            self.workers,
            layout.unit_bytes,
            columns,
            self.partitions,
            layout.readers,
            layout.reader_needs,
        )

    def _check_memory(self) -> None:
        least = self.least_memory_bytes
        if self.memory_limit_bytes < least:
            raise ConfigError(
                f"--memory-limit must be at least {-(-least >> 20):,}MiB per worker for "
                f"{self.partitions:,} partitions on {self.workers:,} workers, got "
                f"{self.memory_limit_bytes / (1 << 20):,.1f} MiB"
            )

    def _check_codec(self) -> None:
        if self.output_format not in CODECS:
            raise ConfigError(
                f"--format must be one of {', '.join(CODECS)}, got {self.output_format!r}"
            )
        known = CODECS[self.output_format]
        if self.compression is not None and self.compression not in known:
            raise ConfigError(
                f"--compression for {self.output_format} must be one of {', '.join(known)}, got "
                f"{self.compression!r}"
            )

    @property
    def codec(self) -> str:
        """The codec to write with, the format's default filled in."""
        return self.compression or CODECS[self.output_format][0]
