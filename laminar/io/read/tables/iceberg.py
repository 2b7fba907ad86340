"""The data files of an Iceberg table, with deletes, field ids and statistics, from ``pyiceberg``.

Its own scan holds whole files in memory and cannot split them, so it is only used for planning.
"""

from __future__ import annotations

from collections.abc import Collection, Hashable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property, lru_cache, partial
from itertools import chain
from typing import Any, Final

import pyarrow as pa
from pyiceberg.io import load_file_io
from pyiceberg.io.pyarrow import schema_to_pyarrow
from pyiceberg.manifest import DataFileContent, ManifestContent
from pyiceberg.table import StaticTable
from pyiceberg.table.delete_file_index import DeleteFileIndex
from pyiceberg.transforms import IdentityTransform
from pyiceberg.types import ListType, MapType

from laminar.errors import InputError
from laminar.io.nested import is_text
from laminar.io.read.sources import (
    Deletes,
    FieldIdentity,
    FileGroup,
    Ranges,
    SourceFile,
    local_path,
    plain_name,
    with_access_of,
)
from laminar.io.read.tables.iceberg_bounds import decoded_bound, may_apply, summary_range
from laminar.io.read.tables.iceberg_deletes import DeleteFiles
from laminar.io.read.where.bounds import ALL_NULL, is_ordered
from laminar.storage.cloud.clients import iceberg_properties, open_catalog
from laminar.storage.cloud.request_threads import side_by_side
from laminar.storage.cloud.retries import with_catalog_retries
from laminar.support.paths import absolute_path
from laminar.support.redaction import without_secrets

SNAPSHOTS_CACHED: Final = 16


class IcebergVersion:
    """The current snapshot; see ``versions.TableVersion``.

    ``name`` is ``iceberg:CATALOG.NAMESPACE.TABLE``, a metadata file, or the folder of a table that
    has a version hint.
    """

    def __init__(self, name: str) -> None:
        self._name = name
        self.table = _open(name)
        metadata = self.table.metadata
        self.identity: Hashable = metadata.table_uuid, metadata.location
        self.label = self.table.metadata_location.rpartition("/")[2]
        self._schema = schema_to_pyarrow(self.table.schema(), include_field_ids=False)
        self._columns = {field.name: field for field in self.table.schema().fields}

    def files(self) -> list[SourceFile]:
        return self._or_empty(self._files_in([manifest.manifest_path for manifest in self._data]))

    def grouped_files(self) -> list[SourceFile]:
        """See ``TableVersion``. A group is a manifest with partition summaries."""
        snapshot = self.table.current_snapshot()
        has_deletes = (
            snapshot and snapshot.summary and int(snapshot.summary["total-delete-files"] or 0)
        )
        # A writer that knows no delete manifests may have listed deletes among the data files.
        if len(self._data) < 2 or (has_deletes and len(self._data) == len(self._known.manifests)):
            return self.files()
        groups, others = [], []
        for manifest in self._data:
            counts = manifest.added_files_count, manifest.existing_files_count
            if not manifest.partitions or None in counts or not sum(counts):
                others.append(manifest.manifest_path)
                continue
            groups.append(
                SourceFile(
                    manifest.manifest_path,
                    "parquet",
                    0,
                    keys=(),
                    schema=self._schema,
                    statistics=partial(self._summary_ranges, manifest),
                    group=FileGroup(self.table.metadata_location, sum(counts), self._files_in),
                )
            )
        return self._or_empty([*self._files_in(others), *groups])

    def _or_empty(self, files: list[SourceFile]) -> list[SourceFile]:
        return files or [
            SourceFile(self._name, "parquet", 0, (), self._schema, is_empty_table=True)
        ]

    @cached_property
    def _known(self) -> _Manifests:
        if (snapshot := self.table.current_snapshot()) is None:
            return _Manifests([], {})
        known = _manifests_of(snapshot.manifest_list, self.identity)
        known.manifests = known.manifests or list(snapshot.manifests(self.table.io))
        return known

    @cached_property
    def _data(self) -> list[Any]:
        """The manifests of the current data files."""
        manifests = self._known.manifests
        return [manifest for manifest in manifests if manifest.content == ManifestContent.DATA]

    def _files_in(self, paths: Collection[str]) -> list[SourceFile]:
        """The data files of some manifests, with the deletes that apply to them."""
        paths, specs, schema = set(paths), self.table.specs(), self.table.schema()
        data = [manifest for manifest in self._data if manifest.manifest_path in paths]

        def is_needed(deletes: Any) -> bool:
            if len(data) == len(self._data):
                return True
            spec = specs[deletes.partition_spec_id]
            return any(may_apply(deletes, manifest, spec, schema) for manifest in data)

        manifests = self._known.manifests
        deletes = (manifest for manifest in manifests if manifest.content != ManifestContent.DATA)
        needed = [*data, *filter(is_needed, deletes)]
        return self.files_of(self._known.entries_in(needed, self.table.io))

    @cached_property
    def _delete_files(self) -> DeleteFiles:
        return DeleteFiles(self._name, self._all_columns())

    def files_of(self, entries: Sequence[Any]) -> list[SourceFile]:
        """The data files among the entries of manifests, with the deletes among them."""
        mapping, specs = self.table.name_mapping(), self.table.specs()
        mapped_names = dict(_mapped_names(mapping.root if mapping else ()))
        fields = _identities(self.table.schema(), mapped_names)
        names = {field.field_id: name for name, field in self._columns.items()}
        defaults = {name: field.initial_default for name, field in self._columns.items()}
        index, reader = _DeleteIndex(entries, specs), self._delete_files
        files = []
        for entry in filter(is_data, entries):
            file, deletes = entry.data_file, index.of(entry)
            if file.file_format.name != "PARQUET":
                raise InputError(
                    f"{file.file_path}: only Parquet files of Iceberg tables can be read"
                )
            identities = {
                names[part.source_id]: file.partition[place]
                for place, part in enumerate(specs[file.spec_id].fields)
                if isinstance(part.transform, IdentityTransform) and part.source_id in names
            }
            values = defaults | identities
            fills = tuple((name, value) for name, value in values.items() if value is not None)
            paths = tuple(sorted(delete_file.file_path for delete_file in deletes))
            load = partial(reader.deleted, file, deletes)
            files.append(
                SourceFile(
                    with_access_of(self._name, plain_name(file.file_path)),
                    "parquet",
                    file.file_size_in_bytes,
                    keys=(),
                    schema=self._schema,
                    fields=fields,
                    fills=fills,
                    deletes=Deletes(paths, load) if deletes else None,
                    statistics=partial(self._ranges, file, identities),
                )
            )
        return files

    def _all_columns(self) -> dict[int, pa.Field[Any]]:
        """A delete file may name a column that was dropped since."""
        schemas = (*self.table.schemas().values(), self.table.schema())
        fields = {field.field_id: field for schema in schemas for field in schema.fields}
        columns = {}
        for number, field in fields.items():
            if field.field_type.is_primitive:
                kind: Any = schema_to_pyarrow(field.field_type, include_field_ids=False)
                columns[number] = pa.field(field.name, kind)
        return columns

    def _ranges(self, file: Any, identities: Mapping[str, Any], columns: Collection[str]) -> Ranges:
        found = {}
        for name, field, kind in self._ordered(columns):
            if name in identities:
                value = pa.scalar(identities[name], kind)
                found[name] = (value, value, False) if value.is_valid else ALL_NULL
                continue
            # pyarrow omits a row group's bound if that text is long, and PyIceberg then records
            # the statistics of the other row groups as those of the file.
            if is_text(kind) and len(file.split_offsets or ()) > 1:
                continue
            low, high = (
                decoded_bound((bounds or {}).get(field.field_id), field.field_type, kind)
                for bounds in (file.lower_bounds, file.upper_bounds)
            )
            found[name] = low, high, (file.null_value_counts or {}).get(field.field_id) != 0
        return found

    def _summary_ranges(self, manifest: Any, columns: Collection[str]) -> Ranges:
        spec = self.table.specs()[manifest.partition_spec_id]
        return {
            name: summary_range(manifest, spec, field, kind)
            for name, field, kind in self._ordered(columns)
        }

    def _ordered(self, columns: Collection[str]) -> Iterator[tuple[str, Any, pa.DataType]]:
        """The ``columns`` whose bounds are used, with their fields and the types of the bounds."""
        for name in filter(self._columns.__contains__, columns):
            kind = self._schema.field(name).type
            if is_ordered(kind):
                yield name, self._columns[name], pa.string() if is_text(kind) else kind


class _DeleteIndex:
    """PyIceberg's own knows only deletes by position."""

    def __init__(self, entries: Iterable[Any], specs: Mapping[int, Any]) -> None:
        self._positions = DeleteFileIndex()
        self._equalities: dict[object, list[Any]] = {}
        """By partition; those for all partitions are under None."""
        for entry in entries:
            file = entry.data_file
            if file.content == DataFileContent.POSITION_DELETES:
                self._positions.add_delete_file(entry, file.partition)
            elif file.content == DataFileContent.EQUALITY_DELETES:
                is_global = all(
                    str(field.transform) == "void" for field in specs[file.spec_id].fields
                )
                place = None if is_global else (file.spec_id, file.partition)
                self._equalities.setdefault(place, []).append(entry)

    def of(self, entry: Any) -> list[Any]:
        file, number = entry.data_file, entry.sequence_number or 0
        deletes = list(self._positions.for_data_file(number, file, file.partition))
        if self._equalities:
            for place in (None, (file.spec_id, file.partition)):
                candidates = self._equalities.get(place, ())
                deletes += [
                    later.data_file for later in candidates if later.sequence_number > number
                ]
        return deletes


@dataclass(slots=True)
class _Manifests:
    """What was read of a snapshot's manifests. They never change, so later queries reuse it."""

    manifests: list[Any]
    entries: dict[str, list[Any]]

    def entries_in(self, manifests: Sequence[Any], io: Any) -> list[Any]:
        unread = [manifest for manifest in manifests if manifest.manifest_path not in self.entries]
        fetched = side_by_side(lambda manifest: manifest.fetch_manifest_entry(io), unread)
        for manifest, entries in zip(unread, fetched, strict=True):
            self.entries[manifest.manifest_path] = entries
        return [entry for manifest in manifests for entry in self.entries[manifest.manifest_path]]


@lru_cache(SNAPSHOTS_CACHED)
def _manifests_of(_manifest_list: str, _table: Hashable) -> _Manifests:
    return _Manifests([], {})


def entries_of(manifests: Iterable[Any], io: Any, *, with_removed: bool = False) -> list[Any]:
    """The entries of manifests, which are read side by side."""
    read = side_by_side(
        lambda manifest: manifest.fetch_manifest_entry(io, not with_removed), manifests
    )
    return list(chain.from_iterable(read))


def is_data(entry: Any) -> bool:
    """Whether a manifest entry is that of a data file, not of a delete file."""
    return bool(entry.data_file.content == DataFileContent.DATA)


def _open(name: str) -> Any:
    if name.startswith("iceberg:"):
        catalog, _, identifier = name.removeprefix("iceberg:").partition(".")
        with with_catalog_retries(catalog, lambda: open_catalog(catalog)) as opened:
            table = with_catalog_retries(catalog, lambda: opened.load_table(identifier))
        properties = iceberg_properties(table.location()) | table.io.properties
        table.io = load_file_io(properties, table.location())
        return table
    if (local := local_path(name)) is not None:
        return StaticTable.from_metadata(absolute_path(local))
    location = without_secrets(name).partition("?")[0]
    return StaticTable.from_metadata(location, iceberg_properties(name))


def _mapped_names(mapped: Any) -> Iterator[tuple[int, tuple[str, ...]]]:
    for field in mapped:
        yield field.field_id, tuple(field.names)
        yield from _mapped_names(field.fields)


def _identities(kind: Any, names: dict[int, tuple[str, ...]]) -> tuple[FieldIdentity, ...]:
    fields = getattr(kind, "fields", ())
    if isinstance(kind, ListType):
        fields = (kind.element_field,)
    elif isinstance(kind, MapType):
        fields = (kind.key_field, kind.value_field)
    return tuple(
        FieldIdentity(
            field.name,
            field.field_id,
            names.get(field.field_id, ()),
            _identities(field.field_type, names),
            has_default=field.initial_default is not None,
        )
        for field in fields
    )
