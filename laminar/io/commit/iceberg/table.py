"""Commits files to an Iceberg table, through ``pyiceberg``."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final
from urllib.parse import unquote

import pyarrow as pa
from pyiceberg.conversions import to_bytes
from pyiceberg.exceptions import CommitFailedException
from pyiceberg.expressions import AlwaysTrue
from pyiceberg.io import load_file_io
from pyiceberg.io.pyarrow import MetricModeTypes, compute_statistics_plan, schema_to_pyarrow
from pyiceberg.manifest import DataFile, DataFileContent, FileFormat
from pyiceberg.typedef import Record
from pyiceberg.types import DoubleType, FloatType

from laminar.errors import OutputError
from laminar.io.commit.iceberg import retention as iceberg_retention
from laminar.io.commit.iceberg.catalog import UndecidedConflictError, VerifyingCatalog, has_any
from laminar.io.commit.iceberg.partitions import (
    folder_name,
    named_folders,
    named_partition,
    partition_reader,
)
from laminar.io.commit.replacement import EMPTY, LiveFile, Partition, Removal, replaced_files
from laminar.io.commit.statistics import Column, read_statistics
from laminar.io.dialects.metadata import FIELD_ID
from laminar.io.hive import keys_of
from laminar.io.library_errors import library_reason
from laminar.io.nested import FieldPath, tag, walk
from laminar.io.output_options import OutputOptions
from laminar.io.read.sources import local_path, plain_name
from laminar.io.target import File
from laminar.io.write import iceberg_transforms
from laminar.storage.cloud.clients import iceberg_properties
from laminar.support.option_names import spell
from laminar.support.redaction import without_secrets

FORMAT_VERSION_MAX: Final = 2
_NAME_MAPPING: Final = "schema.name-mapping.default"

_log = logging.getLogger(__name__)


class IcebergTable:
    """The table ``CATALOG.NAMESPACE.TABLE`` of PyIceberg; see :class:`..tables.Table`."""

    def __init__(self, name: str, writing: OutputOptions) -> None:
        catalog, _, self._identifier = name.partition(".")
        self._catalog = VerifyingCatalog(catalog)
        self.removal: Removal | None = None
        self.may_have_committed = self._has_warned_of_growth = False
        self._undecided: set[int] = set()
        """The snapshots of commits that have failed, but that a catalog may still apply."""
        self._load()
        table = self._table
        if table.format_version > FORMAT_VERSION_MAX:
            raise OutputError(
                f"{name} has Iceberg format version {table.format_version}; only versions up to "
                f"{FORMAT_VERSION_MAX} can be written"
            )
        self._planned_ids = self._ids()
        self.folder: str = table.properties.get("write.data.path", f"{table.location()}/data")
        self.writing = self._partitioned(writing, name)
        if writing.replace_partitions and any(map(self._has_floats, table.specs().values())):
            # PyIceberg reads a double from a manifest in single precision, and cannot select NaN.
            raise OutputError(
                f"{name} has a floating-point partition field, whose values cannot be matched "
                f"exactly: use {spell('--replace-rows')}"
            )
        if writing.replaces and writing.base_version is None:
            self.writing = replace(self.writing, base_version=self._version())

    def _has_floats(self, spec: Any) -> bool:
        fields = spec.partition_type(self._table.schema()).fields
        return any(isinstance(field.field_type, FloatType | DoubleType) for field in fields)

    def _partitioned(self, writing: OutputOptions, name: str) -> OutputOptions:
        """``writing`` with a folder for each field of the partition spec."""
        paths = {number: path for path, number in self._ids().items()}
        fields, hidden = _effective(self._table.spec()), []
        for field in fields:
            transform, source = str(field.transform), paths[field.source_id]
            hidden.append(iceberg_transforms.column(transform, source, folder_name(field)))
        names = tuple(column.name for column in hidden)
        identities = {column.source for column in hidden if column.function == "iceberg:identity"}
        implied = identities.union(names)
        if not set(writing.partition_by) <= implied or not set(writing.derived) <= set(hidden):
            raise OutputError(
                f"{name} is partitioned by its own spec: omit {spell('--partition-by')}"
            )
        named = named_folders(writing.named_partition, fields, self._table.schema())
        return replace(writing, partition_by=names, derived=tuple(hidden), named_partition=named)

    @property
    def state(self) -> str:
        """See :attr:`..tables.Table.state`. A rollback repeats a snapshot, but not a file."""
        metadata_file = self._table.metadata_location.rpartition("/")[2]
        return f"{self._table.metadata.table_uuid} {self._version()} {metadata_file}"

    def check_folder(self, folder: Path | str) -> None:
        """See :meth:`..tables.Table.check_folder`. Manifests have absolute locations."""
        if isinstance(folder, Path) and {"#", "?"} & set(str(folder.resolve())):
            raise OutputError(f"Iceberg cannot refer to a folder with # or ? in its path: {folder}")

    def schema_for(self, schema: pa.Schema) -> pa.Schema:
        return pa.schema(self._table.schema().as_arrow())

    def create(self, schema: pa.Schema) -> None:
        """See :meth:`..tables.Table.create`. An Iceberg table must exist already."""

    def named_partition(self) -> Partition:
        table = self._table
        return named_partition(self.writing.named_partition, table.spec(), table.schema())

    def live_files(self) -> list[LiveFile]:
        return list(self._live_files(self._table.current_snapshot(), self._table.spec()))

    def add(
        self,
        folder: str,
        files: Sequence[File],
        schema: pa.Schema | None,
        confirm: Callable[[], None],
    ) -> bool:
        for path, field in walk(schema or ()):  # release 0.1 wrote the ids of the input
            if (number := tag(field, FIELD_ID)) and int(number) != self._planned_ids.get(path):
                raise OutputError(f"column {'.'.join(path)!r} has a field id of another table")
        self._load()
        if self._undecided and has_any(self._table, self._undecided, self._table.io):
            return True
        confirm()
        return self._commit(folder, files, {}, {})

    def committed_version(self, writer: str) -> int:
        return int(self._table.properties.get(writer, 0))

    def has(self, writer: str, version: int) -> bool:
        """See :meth:`..tables.Table.has`. A table property outlasts expired snapshots."""
        self._load()
        return self.committed_version(writer) >= version

    def accepts(self, files: Sequence[File]) -> bool:
        """See :meth:`..tables.Table.accepts`. Only a table that was recreated does not."""
        specs = list(map(_field_ids, self._table.specs().values()))
        known: set[tuple[FieldPath, bytes | None]] = set()
        for schema in self._table.schemas().values():
            known.update((path, tag(field, FIELD_ID)) for path, field in walk(schema.as_arrow()))
        for file, columns in zip(files, read_statistics(self.folder, files), strict=True):
            own = {(path, tag(column.field, FIELD_ID)) for path, column in columns.items()}
            if list(_folders(file)) not in specs or not own <= known:
                return False
        return True

    def add_once(self, files: Sequence[File], writer: str, version: int) -> bool:
        if self.has(writer, version):
            return True
        properties = iceberg_retention.missing_properties(self._table.properties)
        properties[writer] = str(version)
        if not self._commit(self.folder, files, properties, iceberg_retention.MARK):
            return False
        try:
            iceberg_retention.expire(self._table)
        except (CommitFailedException, UndecidedConflictError):
            pass  # another writer was first; the next commit tries again
        except Exception as error:  # noqa: BLE001 - the rows are committed, so the job continues
            _log.warning(
                "cannot expire snapshots of %s: %s", self._identifier, library_reason(error)
            )
        text = None if self._has_warned_of_growth else iceberg_retention.growth_warning(self._table)
        if text:
            self._has_warned_of_growth = True
            _log.warning("the Iceberg table %s grows: %s", self._identifier, text)
        return True

    def _load(self) -> None:
        table = self._catalog.load_table(self._identifier)
        properties = iceberg_properties(table.location()) | table.io.properties
        table.io = load_file_io(properties, table.metadata_location)
        table.catalog = self._catalog
        self._table: Any = table

    def _version(self) -> int:
        return int(self._table.metadata.current_snapshot_id or EMPTY)

    def _live_files(self, snapshot: Any, target: Any) -> Iterator[LiveFile]:
        """The files of ``snapshot``, with their partitions in terms of the spec ``target``."""
        table = self._table
        for manifest in snapshot.manifests(table.io) if snapshot else ():
            spec = table.specs()[manifest.partition_spec_id]
            partition = partition_reader(spec, target, table.schema())
            for entry in manifest.fetch_manifest_entry(table.io):
                file = entry.data_file
                is_data = file.content == DataFileContent.DATA
                name = plain_name(file.file_path)
                yield LiveFile(
                    name, partition(file.partition), file.record_count, is_data, entry=file
                )

    def _replaced(self, added: Sequence[DataFile], spec: Any) -> list[LiveFile]:
        """The data files that ``added`` take the place of."""
        base = self.writing.base_version
        if base is None:
            return []
        earlier, is_changed = self._table.snapshot_by_id(base), self._version() != base
        if is_changed and (self.writing.replace_rows or (earlier is None and base != EMPTY)):
            raise OutputError("another writer changed the table during the run")
        removed = list(self._live_files(self._table.current_snapshot(), spec))
        if self.writing.replace_partitions:
            partition = partition_reader(spec, spec, self._table.schema())
            partitions = {partition(data_file.partition) for data_file in added}
            if named := self.writing.named_partition:
                partitions = {named_partition(named, spec, self._table.schema())}
            before = self._live_files(earlier, spec) if is_changed else removed
            removed = replaced_files(before, removed, partitions)
        self.removal = None if self._version() == EMPTY else Removal.of(removed, self._version())
        return [file for file in removed if file.is_data]

    def _ids(self) -> dict[FieldPath, int]:
        fields = walk(self._table.schema().as_arrow())
        return {path: int(tag(field, FIELD_ID) or 0) for path, field in fields}

    def _commit(
        self,
        folder: str,
        files: Sequence[File],
        properties: dict[str, str],
        summary: dict[str, str],
    ) -> bool:
        """Try to commit; returns False if a concurrent commit won."""
        table = self._table
        spec = self._spec_of(files[0]) if files else table.spec()
        added = list(self._data_files(folder, files, spec))
        removed = self._replaced(added, spec)
        # PyIceberg takes these from its copy of the metadata; the catalog's is not changed.
        settings = {"commit.manifest-merge.enabled": "true", **table.properties}
        settings["commit.retry.num-retries"] = "0"
        changes = {"properties": settings, "default_spec_id": spec.spec_id}
        table.metadata = table.metadata.model_copy(update=changes)
        if _NAME_MAPPING not in settings:  # for resumed files of release 0.1, which have no ids
            properties[_NAME_MAPPING] = table.schema().name_mapping.model_dump_json()
        change = table.transaction()
        if properties:
            change.set_properties(properties)
        if self.writing.replace_rows and removed:
            change.delete(AlwaysTrue())
            removed = []
        update = change.update_snapshot(summary)
        append = update.merge_append if files else update.fast_append
        with update.overwrite() if removed else append() as snapshot:
            for file in removed:
                snapshot.delete_data_file(file.entry)
            for data_file in added:
                snapshot.append_data_file(data_file)
        self.may_have_committed = True
        try:
            change.commit_transaction()
        except CommitFailedException:  # VerifyingCatalog has not found the snapshot
            self.may_have_committed = bool(self._undecided)
            return False
        except UndecidedConflictError:
            self._undecided.add(snapshot.snapshot_id)
            return False
        except Exception:
            self._undecided.add(snapshot.snapshot_id)
            raise
        return True

    def _spec_of(self, file: File) -> Any:
        for spec in (self._table.spec(), *self._table.specs().values()):
            if _field_ids(spec) == list(_folders(file)):
                return spec
        raise OutputError(f"the table no longer has the partition spec of {file.name}")

    def _data_files(self, folder: str, files: Sequence[File], spec: Any) -> Iterator[DataFile]:
        local = local_path(folder)
        remote = unquote(without_secrets(folder).partition("?")[0]).rstrip("/")
        root = remote if local is None else f"file://{Path(local).resolve()}"
        schema, ids = self._table.schema(), self._ids()
        plan = compute_statistics_plan(schema, self._table.properties)
        types = {
            field.field_id: schema_to_pyarrow(field.field_type)
            for field in spec.partition_type(schema).fields
        }
        for file, columns in zip(files, read_statistics(folder, files), strict=True):
            texts = _folders(file)
            values = [iceberg_transforms.parse(texts.get(n), kind) for n, kind in types.items()]
            by_id = {
                int(tag(column.field, FIELD_ID) or ids[path]): column
                for path, column in columns.items()
            }
            data_file = DataFile.from_args(
                content=DataFileContent.DATA,
                file_path=f"{root}/{file.name}",
                file_format=FileFormat.PARQUET,
                partition=Record(*values),
                record_count=file.rows,
                file_size_in_bytes=file.size_bytes,
                **_metrics(by_id, plan),
            )
            data_file.spec_id = spec.spec_id
            yield data_file


def _effective(spec: Any) -> list[Any]:
    """The fields of a spec, except those that are always null."""
    return [field for field in spec.fields if str(field.transform) != "void"]


def _field_ids(spec: Any) -> list[int]:
    return [field.field_id for field in _effective(spec)]


def _folders(file: File) -> dict[int, str | None]:
    return {int(name.rpartition("_")[2]): text for name, text in keys_of(file.name)}


def _metrics(columns: Mapping[int, Column], plan: Mapping[int, Any]) -> dict[str, Any]:
    """The statistics of a data file that the table's ``write.metadata.metrics`` ask for."""
    counts = ("column_sizes", "value_counts", "null_value_counts", "nan_value_counts")
    metrics: dict[str, Any] = {name: {} for name in (*counts, "lower_bounds", "upper_bounds")}
    for number in columns.keys() & plan.keys():
        column, mode, kind = columns[number], plan[number].mode, plan[number].iceberg_type
        values: list[Any] = [column.size_bytes]
        if mode.type != MetricModeTypes.NONE:
            values += [column.values, column.nulls, column.nans]
        if mode.type in (MetricModeTypes.TRUNCATE, MetricModeTypes.FULL):
            bounds = column.bounds(mode.length)
            values += [None if bound is None else to_bytes(kind, bound) for bound in bounds]
        for section, value in zip(metrics.values(), values, strict=False):
            if value is not None:
                section[number] = value
    return metrics
