"""Migrates the resume manifests of earlier releases. Pure."""

from __future__ import annotations

import json
from typing import Any

from laminar.batch.output.resume_checks import without_credentials
from laminar.io.read.plan import Rules, without_inode
from laminar.support.redaction import without_secrets


def migrated(content: dict[str, Any]) -> dict[str, Any]:
    """The ``content`` of a manifest of any version, in the layout of versions 6 to 8."""
    version = content["format"]
    if version < 3:
        content = _from_version_2(content)
    if version < 4:
        content = _from_version_3(content)
    if version < 5:
        content = _from_version_4(content)
    if version < 6:
        content = _from_version_5(content)
    return content


def _from_version_5(content: dict[str, Any]) -> dict[str, Any]:
    """Migrate version 5, whose fingerprints have the inode."""
    tokens = {name: without_inode(token) for name, token in content["fingerprints"].items()}
    return content | {"fingerprints": tokens, "format": 6}


def _from_version_4(content: dict[str, Any]) -> dict[str, Any]:
    """Migrate version 4, which has URIs as they were given, and only a flag for the rules."""
    return content | {
        "rules": (Rules.RELEASE_0_1 if content.get("legacy") else Rules.RELEASE_0_2).value,
        "options": without_credentials(content["options"]),
        "fingerprints": {
            without_secrets(name): token for name, token in content["fingerprints"].items()
        },
        "division": [(without_secrets(name), *rest) for name, *rest in content["division"]],
    }


def _from_version_3(content: dict[str, Any]) -> dict[str, Any]:
    """Migrate version 3, in which each worker had one reader."""
    return content | {"readers": len(content["received"])}


def _from_version_2(content: dict[str, Any]) -> dict[str, Any]:
    """Migrate version 2, which embeds two protocol messages with the field names of its time."""
    request, plan = json.loads(content["request"]), json.loads(content["plan"])["plan"]
    spec, splits = request["spec"], plan["splits"]
    reading, writing, csv = spec["reading"], spec["writing"], spec["reading"]["csv"]
    default_codec = "snappy" if spec["output_format"] == "parquet" else "none"
    return {
        "options": {
            "INPUT": spec["inputs"],
            "--by": spec["by"],
            "--partitions": spec["partitions"],
            "--workers": spec["workers"],
            "--format": spec["output_format"],
            "--compression": spec["compression"] or default_codec,
            "--select": reading["select"],
            "--where": reading["where"],
            "--union-by-name": reading["union_by_name"],
            "--input-format": reading["format"],
            "--csv-delimiter": csv["delimiter"],
            "--csv-skip": csv["skip_lines"],
            "--csv-names": csv["names"],
            "--csv-null": csv["nulls"],
            "--csv-types": csv["types"],
            "--csv-all-text": csv["all_text"],
            "--csv-decimal-comma": csv["decimal_comma"],
            "--csv-encoding": csv["encoding"],
            "--sort-by": writing["sort_by"],
            "--partition-by": writing["partition_by"],
            "--row-group-rows": writing["row_group_rows"],
            "--file-size": writing["file_bytes"],
            "--split-hot-keys": writing["split_hot_keys"],
            "--append": writing["append"],
            "--table": writing["table"],
            "--replace-rows": writing["replace_rows"],
        },
        "whole_csv": request["whole_csv"],
        "fingerprints": {split["source"]: split["fingerprint"] for split in splits},
        "division": [(split["source"], split["pieces"], split["size_bytes"]) for split in splits],
        "schema": plan["layout"]["schema"],
        "spread": plan["layout"]["spread"],
        "files": request["files"],
        "received": content["received"],
        "rows": content["rows"],
        "legacy": True,
    }
