"""The features that Hugging Face's ``datasets`` stores for each column, such as class names.

They are in the schema's metadata, as ``{"info": {"features": {COLUMN: FEATURE}}}``.
"""

from __future__ import annotations

import json
from collections.abc import Iterator, Mapping
from typing import Any, Final

import pyarrow as pa

from laminar.errors import InputError

KEY: Final = b"huggingface"


def features_of(schema: pa.Schema) -> dict[str, Any]:
    """The features of the columns of ``schema`` that have any."""
    entry = _entry_of(schema)
    if entry is None:
        return {}
    names = set(schema.names)
    return {name: value for name, value in entry["info"]["features"].items() if name in names}


def denies_features(schema: pa.Schema) -> bool:
    """Whether ``schema`` has an entry that lists no features at all."""
    entry = _entry_of(schema)
    return entry is not None and not entry["info"]["features"]


def with_features(schema: pa.Schema, features: Mapping[str, Any]) -> pa.Schema:
    """``schema`` with exactly these ``features``. An application's own entry is left alone."""
    metadata: Any = dict(schema.metadata or {})
    entry = _entry_of(schema)
    if entry is None and (KEY in metadata or not features):
        return schema
    if features:
        entry = entry or {"info": {}}
        if entry["info"].get("features") == features:
            return schema
        entry["info"]["features"] = features
        metadata[KEY] = json.dumps(entry).encode()
    else:
        del metadata[KEY]
    return schema.with_metadata(metadata) if metadata else schema.remove_metadata()


def describe(schema: pa.Schema, files: Mapping[str, Any], notes: list[str]) -> Any:
    """The entry for ``schema``: the features of its columns on which all ``files`` agree.

    Raises :class:`~laminar.errors.InputError` if a class number has two meanings.
    """
    first, *others = files.values()
    stated = {file: entry["info"]["features"] for file, entry in files.items()}
    check_classes(
        {
            file: {name: own[name] for name in schema.names if name in own}
            for file, own in stated.items()
        }
    )
    features = {}
    for name in schema.names:
        found = [of_file[name] for of_file in stated.values() if name in of_file]
        if any(feature != found[0] for feature in found):
            notes.append(
                f"dropped the Hugging Face feature of column {name!r}, which differs between the "
                "inputs"
            )
        elif found:
            features[name] = found[0]
    if any(entry != first for entry in others):
        return {"info": {"features": features}}
    return first | {"info": first["info"] | {"features": features}}


def check_classes(places: Mapping[str, Mapping[str, Any]]) -> None:
    """Raise :class:`~laminar.errors.InputError` if a class number has two names, at any depth.

    ``places`` has the features of each file or other part of the rows, by its description.
    """
    known: dict[tuple[str, int], tuple[str, str]] = {}
    for place, features in places.items():
        for column, feature in features.items():
            for path, number, name in _classes(feature, column):
                first_name, first = known.setdefault((path, number), (name, place))
                if first_name != name:
                    raise InputError(
                        f"column {path!r} has other class labels in {first} than in {place}, where "
                        f"{number} is {name!r} and not {first_name!r}: give both the same labels, "
                        "or omit the column"
                    )


def _classes(feature: Any, path: str) -> Iterator[tuple[str, int, str]]:
    if isinstance(feature, dict) and feature.get("_type") == "ClassLabel":
        yield from ((path, *label) for label in enumerate(feature.get("names", ())))
    elif isinstance(feature, dict):
        for key, child in feature.items():  # a list has several spellings, so it adds no name
            yield from _classes(child, path if key == "feature" else f"{path}.{key}")
    elif isinstance(feature, list):
        for child in feature:
            yield from _classes(child, path)


def _entry_of(schema: pa.Schema) -> Any:
    try:
        entry = json.loads((schema.metadata or {})[KEY])
        return entry if isinstance(entry["info"]["features"], dict) else None
    except (LookupError, TypeError, ValueError):  # there is none, or it is not from datasets
        return None
