"""Flag abbreviations: a prefix that a release accepted keeps its meaning when flags are added."""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

ADDED_FLAGS: Final = {
    "5d7eed5": {
        "laminar": "--version",
        "laminar doctor": (
            "--admin --advertise --allow-unauthenticated --cluster --config --id --json --keys "
            "--listen --seed --timeout"
        ),
        "laminar keys rotate": "--admin --json --skip-dead",
        "laminar keys show": "--json",
        "laminar kv get": "--admin --json",
        "laminar kv scan": "--admin --json",
        "laminar kv watch": "--admin --json",
        "laminar members": "--admin --json --watch",
        "laminar node": (
            "--admin --advertise --allow-unauthenticated --cluster --config --id --json --keys "
            "--listen --seed --state"
        ),
        "laminar shuffle": (
            "--by --compression --format --json --memory-limit --out --overwrite --partitions "
            "--quiet --workers"
        ),
    },
    "964ac68": {
        "laminar checkpoints list": "--job --json",
        "laminar checkpoints show": "--job --json",
        "laminar checkpoints verify": "--job",
        "laminar doctor": "--expect",
        "laminar manifest": "--env-secret --image --name --service-account --volume",
        "laminar metadata delete": "--admin --json --revision",
        "laminar metadata get": "--admin --json",
        "laminar metadata list": "--admin --json",
        "laminar metadata set": "--admin --json --revision",
        "laminar metadata watch": "--admin --json",
        "laminar node": "--admin-allow-remote --call --restart --shards",
        "laminar run": (
            "--admin --advertise --checkpoint-every --name --node --on --scheduler --store "
            "--workers"
        ),
        "laminar shuffle": (
            "--advertise --append --csv-all-text --csv-decimal-comma --csv-delimiter "
            "--csv-encoding --csv-names --csv-null --csv-skip --csv-types --dashboard "
            "--dashboard-listen --dry-run --file-size --input-format --on --partition-by "
            "--replace-rows --resume --row-group-rows --save-every --scheduler --select --sort-by "
            "--split-hot-keys --table --union-by-name --where"
        ),
        "laminar status": "--admin --json",
        "laminar top": "--admin --json",
        "laminar voters add": "--admin --json",
        "laminar voters list": "--admin --json",
        "laminar voters remove": "--admin --json",
    },
    "d677ae3": {
        "laminar keys rotate": "--token-file",
        "laminar manifest": "--key-secret --user",
        "laminar map": (
            "--advertise --append --bad-rows --broadcast --by --compression --csv-all-text "
            "--csv-date-order --csv-decimal-comma --csv-delimiter --csv-encoding --csv-escape "
            "--csv-names --csv-null --csv-quote --csv-skip --csv-strict-nulls --csv-thousands "
            "--csv-trim --csv-types --dashboard --dashboard-listen --file-size --folder-types "
            "--format --input --input-format --json --memory-limit --no-csv-trim --on --out "
            "--overwrite --partition-by --partitions --quiet --replace-rows --row-group-rows "
            "--scheduler --select --sort-by --sql --table --union-by-name --where --workers"
        ),
        "laminar metadata backup": "--admin --json --local",
        "laminar metadata delete": "--token-file",
        "laminar metadata recover": "--config --id --json",
        "laminar metadata restore": "--config --id --json",
        "laminar metadata set": "--token-file",
        "laminar shuffle": (
            "--bad-rows --csv-date-order --csv-escape --csv-quote --csv-strict-nulls "
            "--csv-thousands --csv-trim --folder-types --hash --no-csv-trim"
        ),
        "laminar voters add": "--token-file",
        "laminar voters remove": "--token-file",
    },
    "88005f8": {
        "laminar map": (
            "--interface --no-encryption --per-partition --ports --replace-partitions --threads "
            "--wire-compression"
        ),
        "laminar run": "--interface --no-encryption --ports --wire-compression",
        "laminar shuffle": (
            "--interface --no-encryption --ports --replace-partitions --threads --wire-compression"
        ),
        "laminar sql": (
            "--advertise --append --bad-rows --compression --csv-all-text --csv-date-order "
            "--csv-decimal-comma --csv-delimiter --csv-encoding --csv-escape --csv-names "
            "--csv-null --csv-quote --csv-skip --csv-strict-nulls --csv-thousands --csv-trim "
            "--csv-types --dashboard --dashboard-listen --explain --file-size --folder-types "
            "--format --input --input-format --interface --json --memory-limit --no-csv-trim "
            "--no-encryption --on --out --overwrite --partition-by --partitions --ports --quiet "
            "--replace-partitions --replace-rows --row-group-rows --scheduler --select --sort-by "
            "--table --threads --union-by-name --where --wire-compression --workers"
        ),
    },
    "ce2ebc5": {
        "laminar map": "--capacity-timeout --json-types",
        "laminar shuffle": "--capacity-timeout --json-types",
        "laminar sql": "--capacity-timeout --json-types --param --time-zone",
    },
    "6048c75": {
        "laminar manifest": "--scratch",
        "laminar map": "--report --resume --spill-dir",
        "laminar run": "--available-now",
        "laminar shuffle": "--report --spill-dir",
        "laminar sql": "--report --spill-dir",
    },
    "5e09574": {
        "laminar map": "--replace-only --resume-name",
        "laminar run": "--allow-duplicates",
        "laminar shuffle": "--replace-only --resume-name --seed",
        "laminar sql": "--replace-only",
    },
}
"""The flags that each release added to each command, oldest release first."""


def earliest_flags(command: str, flags: Collection[str]) -> Collection[str]:
    """The ``flags`` that ``command`` had first; all of them if none is released yet."""
    for added in ADDED_FLAGS.values():
        if command in added:
            released = ("--help", *added[command].split())
            if found := [flag for flag in flags if flag in released]:
                return found
    return ["--help"] if "--help" in flags else flags
