"""Shared helpers of the generated reader tests."""

import pytest

from laminar.errors import ColumnTypeError
from laminar.io.read import footers, readers
from laminar.io.read.text import csv_pieces, json_blocks
from tests.io.test_input_options import read


def read_as_job(*inputs, **options):
    """The rows by ``id``, and the notes. Like a job, it restarts once if inference was wrong."""
    try:
        table, plan = read(*inputs, **options)
    except ColumnTypeError:
        table, plan = read(*inputs, whole_csv=True, **options)
    return table.schema, sorted(table.to_pylist(), key=lambda row: row["id"]), plan.notes


def with_block_sizes(monkeypatch, random):
    monkeypatch.setattr(footers, "SAMPLE_BYTES", random.choice([1, 1, 300, 1 << 20]))
    monkeypatch.setattr(readers, "TEXT_BLOCK_BYTES_MAX", random.choice([1, 400, 1 << 20]))
    piece_bytes = random.choice([500, 1 << 20])
    for module in (json_blocks, csv_pieces):
        monkeypatch.setattr(module, "PIECE_BYTES", piece_bytes)


def in_files(folder, extension, header, lines, random):
    """Write the lines in a random order into one to three files."""
    folder.mkdir()
    lines, count = random.sample(lines, len(lines)), random.randint(1, 3)
    for number in range(count):
        (folder / f"{number}.{extension}").write_text(header + "".join(lines[number::count]))
    return folder


def query(text, folder, **options):
    """The result of SQL on ``folder`` as the table ``t``. The extra is optional for these tests."""
    pytest.importorskip("datafusion", reason="NOT TESTED: pip install datafusion")
    from tests.query.workers import run

    return run(text, {"t": folder}, **options).table
