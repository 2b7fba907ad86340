"""The features that Hugging Face's ``datasets`` stores for each column, such as class names.

They are in the schema's metadata, as ``{"info": {"features": {COLUMN: FEATURE}}}``.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, Final

import pyarrow as pa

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
    """The entry for ``schema``: the features of its columns on which all ``files`` agree."""
    first, *others = files.values()
    stated = [entry["info"]["features"] for entry in files.values()]
    features = {}
    for name in schema.names:
        found = [of_file[name] for of_file in stated if name in of_file]
        if any(feature != found[0] for feature in found):
            notes.append(
                f"dropped the Hugging Face feature of column {name!r}, which differs between the "
                "inputs: its values, such as class numbers, may have different meanings"
            )
        elif found:
            features[name] = found[0]
    if any(entry != first for entry in others):
        return {"info": {"features": features}}
    return first | {"info": first["info"] | {"features": features}}


def _entry_of(schema: pa.Schema) -> Any:
    try:
        entry = json.loads((schema.metadata or {})[KEY])
        return entry if isinstance(entry["info"]["features"], dict) else None
    except (LookupError, TypeError, ValueError):  # there is none, or it is not from datasets
        return None
