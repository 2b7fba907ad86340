"""Inspects each new file of a watched folder, and gives it the types of the earlier ones."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from typing import Final, NamedTuple

import pyarrow as pa

from laminar.errors import InputError
from laminar.flow.connectors.kept_types import KeptTypes, extended, holds
from laminar.flow.connectors.piece_reader import inspect_whole, notes_of
from laminar.flow.connectors.source_context import Outputs
from laminar.flow.connectors.sources import START_OVER
from laminar.io.dialects.hugging_face import check_classes, features_of, with_features
from laminar.io.dialects.variant import unshredded
from laminar.io.hive import keys_of, recorded_types
from laminar.io.input_options import InputOptions
from laminar.io.location import below
from laminar.io.nested import Field, is_text, paths_of
from laminar.io.read.dataset import doubtful_columns, unify
from laminar.io.read.file_facts import FileFacts
from laminar.io.read.inspection import inspect_all
from laminar.io.read.letter_case import with_common_names
from laminar.io.read.parquet.siblings import Siblings
from laminar.io.read.reconcile import reconcile
from laminar.io.read.sources import SourceFile
from laminar.io.read.text.csv_types import order_of, type_named
from laminar.io.read.text.records import EmptyFileError
from laminar.io.schema import check_columns, selected, without

SAMPLED_FILES_MAX: Final = 256
SAMPLED_BYTES_MAX: Final = 256 << 20
"""The type of a new column is inferred from so many of the files that wait to be read."""

_REMEDY: Final = (
    "the job keeps the types of its first files: correct or remove this one, or declare the "
    f"column's type and {START_OVER}"
)


class Typed(NamedTuple):
    """A file, the schema in which its rows are emitted, and notes."""

    facts: FileFacts
    schema: pa.Schema
    notes: tuple[str, ...]


@dataclass(slots=True)
class FileTyping:
    """A file whose values do not fit the kept types is refused if it would reach a file sink.

    Otherwise the job's own steps may convert it, so it keeps its types, with a note.
    """

    options: InputOptions
    columns: Sequence[str] | None
    text_keys: Sequence[str]
    outputs: Outputs
    kept: KeptTypes
    _siblings: Siblings

    def of(
        self, name: str, file: SourceFile, waiting: Callable[[], Iterable[SourceFile]] | None
    ) -> Typed | None:
        """Inspect a file. New columns get their types from it and the files that are ``waiting``.

        Without ``waiting`` the call is thread-safe, and returns None if there is a new column.
        Raises :class:`~laminar.errors.InputError`, which may be an ``EmptyFileError``.
        """
        table = self.outputs.table.names if self.outputs.table else ()
        new_fields: tuple[str, ...] = ()
        while True:
            facts = self._fitted(name, file)
            select = self.options.select or ()
            absent = [column for column in select if column not in facts.schema.names]
            known = facts.schema
            if absent and file.schema is None:
                if waiting is None and not {*absent} <= {*self._stored().names}:
                    return None
                known = self._with_absent(facts, absent, waiting or tuple)
            check_columns(known, self.columns or (), file.name)
            own = unshredded(selected(known, self.options.select))
            # The header of a growing file would make all its columns text.
            if file.schema is not None or (file.may_grow and not facts.inspected_rows):
                return Typed(facts, own, notes_of([facts], own))
            if extended(self.kept.schema, own, table) == self.kept.schema:
                kept = features_of(self.kept.schema)
                check_classes({"earlier files": kept, file.name: features_of(own)})
                typed = self._conformed(facts, own)
                nulls = self._absence_notes(name, facts, absent)
                return typed._replace(notes=(*typed.notes, *nulls, *new_fields))
            if waiting is None:
                return None
            if not self.kept.refresh():
                others = self._common(file, waiting()) if file.rules.since_0_4 else own
                before = self.kept.schema
                features = features_of(others) | features_of(own) | features_of(before)
                wider = extended(extended(before, others, table), own, table)
                self.kept.propose(with_features(wider, features))
                new_fields = _new_field_notes(before, self.kept.schema)

    def _absence_notes(self, name: str, facts: FileFacts, absent: Sequence[str]) -> list[str]:
        """Raises :class:`~laminar.errors.InputError` for a file of another data set."""
        if not absent:
            return []
        folder_columns = dict((*facts.source.outer_keys, *keys_of(name)))
        if set(self.options.select or ()).difference(absent, folder_columns):
            return [f"column {column!r} is null, because the file lacks it" for column in absent]
        # JSON has no header, so it lacks any field that happens to be null in all rows.
        if len(absent) > 1 and facts.source.format != "json":
            raise InputError(
                f"{facts.source.name} has none of the columns {', '.join(absent)}; it has: "
                f"{', '.join(facts.schema.names)}. Correct its header, or move it away"
            )
        return [f"the rows of {name} are null, because it has none of the selected columns"]

    def _with_absent(
        self, facts: FileFacts, absent: Sequence[str], waiting: Callable[[], Iterable[SourceFile]]
    ) -> pa.Schema:
        """The file's columns, and the selected ones that it lacks but that have a known type."""
        options, schema = self.options, facts.schema
        declared = {**options.folder_types, **options.csv.types, **options.json_types}
        types = {name: type_named(declared[name]) for name in absent if name in declared}
        if not {*absent} <= {*types, *self._stored().names}:
            self.kept.refresh()
            common = self._common(facts.source, waiting())
            types = {field.name: field.type for field in common} | types
        types |= {field.name: field.type for field in self._stored()}
        for name in absent:
            if name not in types:  # more likely a misspelling than an optional column
                raise InputError(
                    f"{facts.source.name} has no column {name!r}; it has: "
                    f"{', '.join(facts.schema.names)}. "
                    "If the column is optional, declare its type"
                )
            schema = schema.append(pa.field(name, types[name]))
        return schema

    def _fitted(self, name: str, file: SourceFile) -> FileFacts:
        report = self.options.bad_rows and below(self.options.bad_rows, f"{name}.jsonl")
        try:
            return self._inspected([file], report, write=True, is_exact=True)[0]
        except EmptyFileError:
            raise
        except InputError as error:
            [facts] = self._inspected([file], report, write=True, is_exact=False)
            if self.outputs.are_files:
                message = str(error) if self.outputs.table else f"{error}; {_REMEDY}"
                raise InputError(message) from error
            return facts

    def _common(self, file: SourceFile, waiting: Iterable[SourceFile]) -> pa.Schema:
        """The types that a shuffle would give these files; none if it would refuse them."""
        files, text_bytes = [file], 0
        for sample in waiting:
            if sample.name == file.name:
                continue
            if sample.format in ("csv", "json"):  # only these are read whole
                text_bytes += sample.size_bytes
            if text_bytes <= SAMPLED_BYTES_MAX:
                files.append(sample)
        with suppress(InputError):  # the worker that reads a faulty file reports it
            facts = self._inspected(files, self.options.bad_rows, write=False, is_exact=True)
            return unshredded(reconcile(facts, self.options.select, union_by_name=True)[0])
        return pa.schema([])

    def _inspected(
        self, files: Sequence[SourceFile], report: str | None, *, write: bool, is_exact: bool
    ) -> list[FileFacts]:
        options, rules, stored = self.options, files[0].rules, self._stored()
        if not rules.since_0_4:
            stored = pa.schema([])
        inspect = partial(
            inspect_whole, options, stored=stored if is_exact else None, siblings=self._siblings
        )
        inspected = inspect_all(files, inspect, report, write=write, write_empty=False)
        facts = list(map(_comparable, inspected))
        first = facts[0]
        keys = {key for key, _ in keys_of(first.source.name) if first.source.keys is None}
        new_names = {name.lower() for name in first.schema.names if name not in stored.names}
        if new_names.intersection(map(str.lower, stored.names)):
            model = replace(first, schema=without(stored, keys))
            facts = with_common_names([*facts, model], (), stored.names)[:-1]
        folders = keys.difference(first.schema.names, dict(first.source.outer_keys))
        if rules.since_0_3:
            folders -= recorded_types(first.schema).keys()
        texts = {*self.text_keys, *(field.name for field in stored if is_text(field.type))}
        types = dict.fromkeys(folders & texts, "text") | dict(options.folder_types)
        inferred = without(stored, keys)  # a folder such as zip=007 must not become a number
        if rules.since_0_8:  # unified facts have no doubt about a column that is kept as text
            self.outputs.check_unordered(first.source.name, doubtful_columns([first]))
        return unify(facts, inferred, types, self.columns or (), texts=self.outputs.texts)

    def _stored(self) -> pa.Schema:
        table = self.outputs.table or pa.schema([])
        return pa.schema([*table, *without(self.kept.schema, table.names)])

    def _conformed(self, facts: FileFacts, own: pa.Schema) -> Typed:
        """A job of an earlier release keeps the types of each file, and only gets the notes."""
        converts, notes = facts.source.rules.since_0_4, list(notes_of([facts], own))
        doubts = _texts_with_typed_values(facts, own, self.options)
        if facts.source.rules.since_0_8:
            self.outputs.check_unordered(facts.source.name, doubts)
        if converts:
            notes += (
                f"column {name!r} is compared and sorted as text. {doubt}"
                for name, doubt in doubts.items()
            )
        fields: list[Field] = []
        for kept in self.kept.schema:
            if (position := own.get_field_index(kept.name)) < 0:
                if converts and kept.name not in own.names and self.options.select is None:
                    notes.append(
                        f"column {kept.name!r} is null, because only earlier files have it"
                    )
                    fields.append(kept)
                continue
            field = own.field(position)
            fields.append(field)
            if field.type == kept.type or all(map(pa.types.is_dictionary, (field.type, kept.type))):
                continue
            change = f"column {kept.name!r} is {field.type}, but {kept.type} in earlier files"
            is_null = (kept.name, None) in facts.constants
            fits = is_null or holds(kept.type, field.type, by_value=self.outputs.are_files)
            if converts and fits:
                fields[-1] = field.with_type(kept.type)
            elif converts and self.outputs.are_files:
                raise InputError(f"{facts.source.name}: {change}; {_REMEDY}")
            else:
                notes.append(f"{change}: cast it in a map(), or declare its type and {START_OVER}")
        others = without(own, {field.name for field in fields})
        schema = pa.schema([*fields, *others]).with_metadata(own.metadata) if converts else own
        return Typed(facts, schema, tuple(notes))


def _new_field_notes(before: pa.Schema, after: pa.Schema) -> tuple[str, ...]:
    """A note on added fields, which most readers of the output would omit in silence."""
    added = sorted(paths_of(after) - paths_of(before))
    if not before or not added:
        return ()
    more = f" and {len(added) - 1:,} more" if len(added) > 1 else ""
    note = (
        f"earlier files lack the field {'.'.join(added[0])!r}{more}: read the output with "
        "union_by_name, or keep new columns out with columns=[…]"
    )
    return (note,)


def _texts_with_typed_values(
    facts: FileFacts, own: pa.Schema, options: InputOptions
) -> dict[str, str]:
    """The CSV columns that are text although their values in this file are not, with a remedy."""
    texts = {field.name for field in own if is_text(field.type)} - options.csv.types.keys()
    return {
        name: f"It was text or empty in the first files: declare its type and {START_OVER}"
        for name, types in zip(facts.schema.names, facts.fitting, strict=False)
        if name in texts and types and not is_text(types[0])
    }


def _comparable(facts: FileFacts) -> FileFacts:
    """Without what would depend on the values that one file happens to have."""
    fitting = []
    for types in facts.fitting:
        fitting.append(types and tuple(kind for kind in types if not order_of(kind)))
    if not facts.source.rules.since_0_4:
        facts = replace(facts, precision=replace(facts.precision, digits={}))
    return replace(facts, fitting=tuple(fitting))
