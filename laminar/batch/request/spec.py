"""``JobSpec``: the validated, immutable description of a batch job.

The command line and the Python functions both build one.
A shuffle has one input, which the fields ``inputs``, ``by`` and ``reading`` describe. A query or a
function has a ``NamedInput`` for each table or argument, in the field ``compute``.
"""

from __future__ import annotations

import math
import os
import re
from abc import ABC
from dataclasses import dataclass, field, replace
from operator import index
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from laminar.batch.request.sizing import Sizing, least_memory_bytes
from laminar.batch.request.worker_options import ProcessOptions
from laminar.errors import ConfigError
from laminar.hosting.cores import WorkerSize, default_workers
from laminar.io.input_options import InputOptions
from laminar.io.location import are_small_files, location
from laminar.io.memory_budget import MIB, Budget, divide
from laminar.io.output_options import ICEBERG, OutputFormat, OutputOptions
from laminar.io.read.plan import Layout
from laminar.io.sort_key import SortKey
from laminar.io.target import Target
from laminar.partition.hash_names import PERMUTATION_VERSION, HashName, check_hash
from laminar.support.numpy_scalars import python_value
from laminar.support.option_names import spell

SMALL_PARTITIONS_MAX: Final = 64
"""Each partition needs memory on its worker, however few rows it has."""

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

_VALID_OUT: Final = re.compile(
    r"(s3a?|gs|gcs|az|abfss?)://[^/]|(?!file:|[a-z][a-z0-9]+:/)", re.IGNORECASE
)
"""Matches the URI of a bucket in a supported object store, or a path without a scheme."""


@dataclass(frozen=True, slots=True)
class NamedInput:
    """An argument of a function, or a table of a query."""

    name: str
    sources: tuple[str, ...]
    """Files, folders, globs or URIs."""
    by: tuple[str, ...]
    """The key columns; empty if the input is broadcast."""
    reading: InputOptions


@dataclass(frozen=True, slots=True)
class Compute:
    """The named inputs of a function or a query."""

    inputs: tuple[NamedInput, ...]
    choose_partitions: bool
    """Whether the planner chooses the partition count, and replaces ``JobSpec.partitions``."""


@dataclass(frozen=True, slots=True, kw_only=True)
class JobSpec:
    """What a shuffle, a query or a function reads and writes, and on how many workers.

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
    resume: bool | str = False
    """Resume from the checkpoint of an interrupted run, if there is one. Text names the run."""
    save_every_s: float = 120.0
    """Minimum interval between resume checkpoints."""
    hash: HashName = "laminar"
    """The function that assigns a key to its partition."""
    compute: Compute | None = None
    """The inputs of a query or a function, each with its own key and filter; None for a shuffle."""
    sizing: Sizing | None = None
    """The user's options from which the workers, threads and memory limit were derived."""
    process: ProcessOptions = ProcessOptions()  # noqa: RUF009 - a value that never changes
    seed: int | None = None
    """Put the rows in the random order of this seed, instead of partitioning them by key."""

    def __post_init__(self) -> None:
        self._check_inputs()
        self._normalize_out()
        object.__setattr__(self, "resume", normalized_resume(self.resume))
        self._select_derived_columns()
        if self.seed is None:
            self._resolve_key()
        else:
            self._check_seed(self.seed)
        check_hash(self.hash, self.by)
        if self.hash == "spark":
            self._apply_spark_rules()
        # Sizing checks the ranges of its arguments.
        Sizing(self.workers, self.threads, self.memory_limit_bytes, self.partitions)
        if self.writing.append:
            self._check_append()
        if self.writing.table is not None:
            self._check_table()
        if not self.save_every_s > 0:
            raise ConfigError(
                f"{spell('--save-every')} must be greater than 0 seconds, got {self.save_every_s:g}"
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
        """Make the spec of a function or a query; ``options`` are further fields of ``JobSpec``.

        If ``partitions`` is None, the planner chooses their number.
        """
        return cls(
            inputs=tuple(source for named_input in inputs for source in named_input.sources),
            compute=Compute(inputs, choose_partitions=partitions is None),
            partitions=1 if partitions is None else partitions,
            **size._asdict(),
            **options,
        )

    def with_inputs(self, inputs: tuple[NamedInput, ...]) -> JobSpec:
        """A copy of the spec with other named inputs."""
        compute = self.compute
        if compute is not None:
            compute = replace(compute, inputs=inputs)
        return replace(self, compute=compute)

    def resized(self, size: WorkerSize) -> JobSpec:
        """A copy of the spec with the workers, threads and memory limit of ``size``."""
        return replace(self, **size._asdict())

    def fitted_to_input(self) -> JobSpec:
        """Replace the default local workers of a new shuffle by one, if that is enough."""
        sizing = self.sizing
        if sizing is None or sizing.workers or sizing.memory_limit_bytes or self.resume:
            return self
        is_small = sizing.partitions <= SMALL_PARTITIONS_MAX and are_small_files(self.inputs)
        return replace(self, workers=1) if is_small else self

    def for_table(self, writing: OutputOptions | None) -> JobSpec:
        """A copy of the spec with ``writing``, the output options of the job's target table.

        The table's partition columns become the default key. None leaves the spec unchanged.
        """
        if writing is None:
            return self
        hash_name = self.hash
        if self.seed is not None:
            if writing.partition_by or writing.sort_by:
                raise ConfigError(
                    f"{spell('--seed')} cannot write equal shards in a random order to a table "
                    f"that is partitioned or sorted: use another table, or {spell('--out')} alone"
                )
        elif self.compute is None:
            if not (self.by or writing.partition_by):
                raise ConfigError(
                    f"{spell('--by')} is required, because the table is not partitioned"
                )
            # With another hash, every partition would write a file into every bucket.
            if hash_name == "laminar" and _has_iceberg_buckets(writing, self.by):
                hash_name = "iceberg"
        return replace(self, writing=writing, hash=hash_name)

    @property
    def named_inputs(self) -> tuple[NamedInput, ...]:
        """The inputs of a query or a function; empty for a shuffle."""
        if self.compute is None:
            return ()
        return self.compute.inputs

    @property
    def input_specs(self) -> dict[str, JobSpec]:
        """For each named input, the spec of a job that reads just that input and writes nothing."""
        specs = {}
        for named_input in self.named_inputs:
            try:
                specs[named_input.name] = replace(
                    self,
                    inputs=named_input.sources,
                    by=named_input.by,
                    reading=named_input.reading,
                    out=os.devnull,
                    writing=OutputOptions(),
                    output_format="arrow",
                    compression=None,
                )
            except ConfigError as error:
                raise ConfigError(f"input {named_input.name!r}: {error}") from error
        return specs

    @property
    def size(self) -> WorkerSize:
        """The number of workers, and the threads and memory limit of each."""
        return WorkerSize(self.workers, self.threads, self.memory_limit_bytes)

    @property
    def cores(self) -> int:
        """The total number of threads over all workers."""
        return self.workers * self.threads

    @property
    def target(self) -> Target:
        """The destination of the output."""
        return Target(
            out=self.out,
            writing=self.writing,
            columns=self.reading.select,
            overwrite=self.overwrite,
            resume=bool(self.resume),
            is_shuffle=self.compute is None,
        )

    @property
    def resume_name(self) -> str | None:
        """The name of the run, if it has one."""
        return self.resume if isinstance(self.resume, str) else None

    @property
    def permutation_version(self) -> int | None:
        """The version of the order that ``seed`` gives; None without a seed."""
        return None if self.seed is None else PERMUTATION_VERSION

    @property
    def sort_columns(self) -> tuple[str, ...]:
        """The names of the columns that the output is sorted by."""
        return tuple(key.column for key in self.writing.order)

    @property
    def codec(self) -> str:
        """The codec to write with: ``compression``, or the default of the output format."""
        return self.compression or CODECS[self.output_format][0]

    @property
    def has_checkpoints(self) -> bool:
        """Whether the job is small enough to save the checkpoints that a resume needs."""
        return self.seed is not None or self.cores * self.partitions <= CHECKPOINT_COUNTS_MAX

    @property
    def is_spark_table(self) -> bool:
        """Whether Spark can register the output as a bucketed table."""
        return self.hash == "spark" and self.output_format == "parquet" and not self.writing.table

    @property
    def least_memory_bytes(self) -> int:
        """The minimum memory limit for these workers and partitions; the input may need more."""
        # A function and a random shuffle write one partition at a time.
        open_partitions = 1 if self.compute or self.seed is not None else self.partitions
        return least_memory_bytes(open_partitions, self.workers)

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

    # The steps of __post_init__. The class is frozen, so they assign with object.__setattr__.

    def _check_inputs(self) -> None:
        needs_input = self.compute is None or bool(self.compute.inputs)  # SELECT 1 needs none
        if (needs_input and not self.inputs) or not all(self.inputs):
            raise ConfigError("at least one input file, folder, glob or URI is required")

    def _normalize_out(self) -> None:
        if not _VALID_OUT.match(str(self.out)):
            raise ConfigError(
                f"{spell('--out')} must be a local folder or an s3://, gs:// or az:// URI: "
                f"{self.out}"
            )
        object.__setattr__(self, "out", location(str(self.out)))

    def _select_derived_columns(self) -> None:
        """Add derived columns, such as ``day`` in ``date(ts) as day``, to ``--select``."""
        if self.reading.select is None:
            return
        derived_names = [column.name for column in self.writing.derived]
        unique_names = dict.fromkeys([*self.reading.select, *derived_names])
        object.__setattr__(self, "reading", replace(self.reading, select=tuple(unique_names)))

    def _resolve_key(self) -> None:
        """Fill in the default of ``by``, and check the key columns."""
        if not self.by:
            if self.compute is not None:
                return  # each named input has its own key
            if self.writing.table and not self.writing.partition_by:
                return  # for_table supplies the table's partition columns later
            object.__setattr__(self, "by", self.writing.partition_by)
        if not self.by or not all(self.by):
            raise ConfigError(
                f"{spell('--by')} must name one or more columns; "
                f"{spell('--seed')} shuffles at random"
            )
        for column in self.by:
            if self.by.count(column) > 1:
                raise ConfigError(f"{spell('--by')} names column {column!r} twice")
        self._check_selected(spell("--by"), self.by)
        self._check_selected(spell("--sort-by"), self.sort_columns)
        self._check_selected(spell("--partition-by"), self.writing.partition_by)

    def _check_seed(self, seed: int) -> None:
        """Refuse the options that would order the rows, or make the shards unequal."""
        if isinstance(seed, bool) or not -(1 << 63) <= index(seed) < 1 << 64:
            raise ConfigError(f"{spell('--seed')} must be a whole number of at most 64 bits")
        object.__setattr__(self, "seed", index(seed))
        contradictions = {
            spell("--by"): self.by,
            spell("--hash"): self.hash != "laminar",
            spell("--split-hot-keys"): self.writing.split_hot_keys,
            spell("--sort-by"): self.writing.sort_by,
            spell("--partition-by"): self.writing.partition_by,
            spell("--replace-partitions"): self.writing.replace_partitions,
            spell("--append"): self.writing.append,
        }
        for option, is_given in contradictions.items():
            if is_given:
                raise ConfigError(
                    f"{spell('--seed')} and {option} are mutually exclusive: a seed puts all rows "
                    "in a random order, in equal shards; omit one of them"
                )

    def _check_selected(self, option: str, columns: tuple[str, ...]) -> None:
        if self.reading.select is None:
            return
        for column in columns:
            if column not in self.reading.select:
                raise ConfigError(
                    f"{spell('--select')} leaves out {column!r}, which {option} needs: add it"
                )

    def _apply_spark_rules(self) -> None:
        """Refuse a key that Spark cannot bucket by, and sort nulls lowest by default."""
        partition_keys = set(self.by) & set(self.writing.partition_by)
        if partition_keys:
            raise ConfigError(
                f"Spark cannot bucket by the {spell('--partition-by')} column "
                f"{min(partition_keys)!r}: name other columns in {spell('--by')}"
            )
        sort_by = tuple(str(SortKey.parse(text, nulls_low=True)) for text in self.writing.sort_by)
        object.__setattr__(self, "writing", replace(self.writing, sort_by=sort_by))

    def _check_append(self) -> None:
        flag = (
            spell("--replace-partitions") if self.writing.replace_partitions else spell("--append")
        )
        if self.overwrite:
            raise ConfigError(f"{flag} and {spell('--overwrite')} are mutually exclusive")
        if isinstance(self.out, str):
            raise ConfigError(
                f"{flag} requires a local folder: for object storage, use {spell('--table')}"
            )

    def _check_table(self) -> None:
        if self.output_format != "parquet":
            raise ConfigError(
                f"{spell('--table')} requires Parquet files: omit {spell('--format')}"
            )
        if self.writing.append or self.overwrite:
            raise ConfigError(
                f"a {spell('--table')} may still refer to files of an earlier output: omit "
                f"{spell('--append')} and {spell('--overwrite')}; a table is appended to, unless "
                f"you pass {spell('--replace-rows')}"
            )

    def _check_memory(self) -> None:
        if self.memory_limit_bytes < self.least_memory_bytes:
            required_mib = math.ceil(self.least_memory_bytes / MIB)
            raise ConfigError(
                f"{spell('--memory-limit')} must be at least {required_mib:,}MiB per worker for "
                f"{self.partitions:,} partitions on {self.workers:,} workers, got "
                f"{self.memory_limit_bytes / MIB:,.1f} MiB"
            )

    def _check_codec(self) -> None:
        if self.output_format not in CODECS:
            raise ConfigError(
                f"{spell('--format')} must be one of {', '.join(CODECS)}, got "
                f"{self.output_format!r}"
            )
        codecs = CODECS[self.output_format]
        if self.compression is not None and self.compression not in codecs:
            raise ConfigError(
                f"{spell('--compression')} for {self.output_format} must be one of "
                f"{', '.join(codecs)}, got {self.compression!r}"
            )


def normalized_resume(resume: object) -> bool | str:
    """A flag, or the name of a run. A date or a number is a name too, not merely true."""
    text = str(resume).lower()  # a variable or a template gives a flag as text
    if not resume or text in ("false", "no", "0"):
        return False
    if resume == 1 or text in ("true", "yes", "1"):
        return True
    return str(resume)


def _has_iceberg_buckets(writing: OutputOptions, key: tuple[str, ...]) -> bool:
    """Whether the target table is partitioned by Iceberg's bucket transform of ``key``."""
    for column in writing.derived:
        is_bucket = column.function.startswith(f"{ICEBERG}bucket")
        is_of_whole_column = column.function.count(":") == 1  # and not of a nested field
        if is_bucket and is_of_whole_column and key == (column.source,):
            return True
    return False


def encodable(value: Any) -> object:
    """The ``enc_hook`` of msgspec for the paths and numpy scalars that a spec may hold."""
    converted = python_value(value)
    if converted is not value:
        return converted
    # The file system encoding of workers is always UTF-8.
    return os.fsencode(value).decode("utf-8", "surrogateescape")
