"""DataFusion still has each fault of ``datafusion_faults.toml``, and Laminar corrects it."""

import pkgutil
import re
from pathlib import Path

import duckdb
import pytest

from laminar.query import corrections
from laminar.query.corrections.faults import COST_FAULTS, Fault
from laminar.query.engine import SETTINGS
from tests.query.datafusion_faults import ENTRIES, ERROR, OTHER_RULES, matches
from tests.query.workers import run

RULES = {entry.rule for entry in ENTRIES} | {other["rule"] for other in OTHER_RULES}


@pytest.fixture(scope="module")
def connection():
    with duckdb.connect(config={"threads": 1}) as connection:
        connection.sql("set default_null_order = 'nulls_last_on_asc_first_on_desc'")
        yield connection


def each(entries):
    return pytest.mark.parametrize("entry", entries, ids=lambda entry: entry.title)


def removal_advice(entry):
    if entry.setting:
        return f"delete this entry, and {entry.setting} from {entry.rule}"
    others = [other.title for other in ENTRIES if other.rule == entry.rule and other is not entry]
    if others:
        return f"delete this entry; {entry.rule} also corrects {others}"
    return f"delete this entry, and the correction in {entry.rule}"


@each(ENTRIES)
def test_datafusion_alone_is_wrong(entry, tmp_path):
    inputs = entry.write_inputs(tmp_path)
    outcome = entry.outcome(lambda: entry.run_datafusion(inputs))
    both_fail = outcome.startswith(ERROR) and entry.right.startswith(ERROR)
    is_fixed = both_fail or outcome == entry.right
    assert not is_fixed, f"DataFusion is now right: {removal_advice(entry)}"
    assert matches(outcome, entry.wrong), f"DataFusion is still wrong: record {outcome!r}"


@each([entry for entry in ENTRIES if entry.setting])
def test_the_setting_avoids_the_fault(entry, tmp_path):
    inputs = entry.write_inputs(tmp_path)
    settings = {entry.setting: SETTINGS[entry.setting]}
    assert entry.outcome(lambda: entry.run_datafusion(inputs, settings)) == entry.right


@each(ENTRIES)
@pytest.mark.slow
def test_laminar_is_right(entry, tmp_path):
    inputs = entry.write_inputs(tmp_path)

    def run_laminar():
        result = run(entry.query, inputs, workers=2, time_zone=entry.time_zone)
        assert entry.fault is None or Fault[entry.fault] in result.faults
        return result.table.to_batches()

    outcome = entry.outcome(run_laminar)
    assert matches(outcome, entry.right), outcome


@each([entry for entry in ENTRIES if entry.duckdb])
@pytest.mark.slow
def test_duckdb_agrees(entry, connection, tmp_path):
    inputs = entry.write_inputs(tmp_path)
    outcome = entry.outcome(lambda: entry.run_duckdb(inputs, connection))
    if entry.right.startswith(ERROR):
        assert re.match(f"{ERROR}(Out of Range|Conversion) Error", outcome)
    else:
        assert outcome == entry.right


def test_every_fault_has_an_entry():
    with_query = {Fault[entry.fault] for entry in ENTRIES if entry.fault}
    listed = {Fault[name] for other in OTHER_RULES for name in other["faults"]}
    assert set(Fault) - with_query == {Fault.FUNCTION, *COST_FAULTS}
    assert with_query | listed == set(Fault)


def test_every_module_that_records_a_fault_has_an_entry():
    folder = Path(corrections.__file__).parent
    missing = []
    for path in folder.rglob("*.py"):
        module = ".".join(path.relative_to(folder).with_suffix("").parts)
        records_fault = re.search(r"faults(\.add| \|=)", path.read_text(encoding="utf-8"))
        if records_fault and not any(f"{rule}.".startswith(f"{module}.") for rule in RULES):
            missing.append(module)
    assert missing == []


def test_every_entry_names_a_rule_that_exists():
    for rule in RULES:
        is_correction = rule.startswith(("binding.", "rules."))
        package = "laminar.query.corrections" if is_correction else "laminar.query"
        pkgutil.resolve_name(f"{package}.{rule}")
