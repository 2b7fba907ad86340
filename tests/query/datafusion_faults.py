"""Reads ``datafusion_faults.toml``, and runs its queries without any code of Laminar."""

import re
import tomllib
from dataclasses import dataclass
from decimal import Decimal
from pathlib import Path

import pyarrow as pa
import pytest
from datafusion import ExecutionPlan, SessionConfig, SessionContext

ERROR = "error: "


@dataclass(frozen=True)
class Entry:
    """One fault. The head of the TOML file explains the fields."""

    title: str
    rule: str
    query: str
    wrong: str
    right: str
    fault: str | None = None
    setting: str | None = None
    parquet: str | None = None
    time_zone: str | None = None
    serialized: bool = False
    duckdb: str | bool = True
    upstream: str | None = None

    def write_inputs(self, folder):
        """Write the table ``t`` if the query reads it, and return the paths by name."""
        if self.parquet is None:
            return {}
        SessionContext().sql(f"copy ({self.parquet}) to '{folder}/t.parquet'").collect()
        return {"t": folder / "t.parquet"}

    def run_datafusion(self, inputs, overrides=()):
        settings = {"execution.target_partitions": "2", **dict(overrides)}
        if self.time_zone:
            settings["execution.time_zone"] = self.time_zone
        context = SessionContext(SessionConfig({f"datafusion.{k}": v for k, v in settings.items()}))
        for name, path in inputs.items():
            context.register_parquet(name, str(path))
        frame = context.sql(self.query)
        if not self.serialized:
            return frame.collect()
        plan = ExecutionPlan.from_bytes(context, frame.execution_plan().to_bytes(context))
        streams = [context.execute(plan, number) for number in range(plan.partition_count)]
        return [batch.to_pyarrow() for stream in streams for batch in stream]

    def run_duckdb(self, inputs, connection):
        connection.sql(f"set timezone = '{self.time_zone or 'UTC'}'")
        for name, path in inputs.items():
            # A copy, because DuckDB also skips NaN by the statistics of a file.
            connection.sql(f"create or replace table {name} as from '{path}'")
        query = self.query if self.duckdb is True else self.duckdb
        return connection.sql(query).to_arrow_table().to_batches()

    def outcome(self, run):
        """Write the batches that ``run`` returns, or its error, in the notation of the file."""
        try:
            batches = run()
        except (KeyboardInterrupt, pytest.fail.Exception):  # the latter is a test's timeout
            raise
        except BaseException as error:  # noqa: BLE001 - a panic is no Exception
            return ERROR + " ".join(str(error).split())
        rows = []
        for batch in batches:
            for values in zip(*(column.to_pylist() for column in batch.columns), strict=True):
                rows.append(", ".join(map(_literal, values)))
        is_ordered = re.search(r"order by [^()]*$", self.query)
        return "; ".join(rows if is_ordered else sorted(rows)) or "no rows"


def matches(outcome, recorded):
    """Rows must be equal. Of an error, the file records only a part."""
    if recorded.startswith(ERROR):
        return outcome.startswith(ERROR) and recorded.removeprefix(ERROR) in outcome
    return outcome == recorded


def _literal(value):
    match value:
        case None:
            return "NULL"
        case bool():
            return str(value).lower()
        case str():
            return f"'{value}'"
        case float() | Decimal():
            return f"{float(value):.12g}".replace("nan", "NaN")
        case list():
            return f"[{', '.join(map(_literal, value))}]"
        case pa.MonthDayNano():
            return f"{value.months} months {value.days} days {value.nanoseconds // 10**9} seconds"
    return str(value)


_FILE = tomllib.loads(Path(__file__).with_suffix(".toml").read_text(encoding="utf-8"))
ENTRIES = [Entry(**fields) for fields in _FILE["faults"]]
OTHER_RULES = _FILE["other_rules"]
