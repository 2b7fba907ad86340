import csv
import io

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from laminar.errors import InputError
from laminar.io.input_options import CsvOptions
from laminar.io.read.plan import CsvDialect, Rules
from laminar.io.read.text.csv_reader import CsvReader
from laminar.io.read.text.records import TextFile

fields = st.text(st.sampled_from('ab,"\n\r 0ü'), max_size=12)


def rows_of(path, block_bytes, **options):
    """With the dialect stated, so that nothing is ambiguous."""
    file = TextFile(str(path), block_bytes, **options)
    reader = CsvReader(file, CsvOptions(escape='"'), CsvDialect(",", 0))
    rows = (row for batch in reader.batches() for row in batch.to_pylist())
    return [[value or "" for value in row.values()] for row in rows]


@pytest.mark.slow
@given(
    st.integers(1, 3).flatmap(
        lambda width: st.lists(st.lists(fields, min_size=width, max_size=width), max_size=20)
    ),
    st.sampled_from([csv.QUOTE_MINIMAL, csv.QUOTE_ALL]),
    st.integers(8, 100),
)
@example([["x" * 5_000], [""], ["1"]], csv.QUOTE_MINIMAL, 16)
@example([["x\r\n" * 4]] * 8, csv.QUOTE_ALL, 50)  # blocks end within these line breaks
def test_records_written_by_python_round_trip(tmp_path_factory, rows, quoting, block_bytes):
    """Also when none fits a block, and with line breaks in fields wherever a block ends."""
    text = io.StringIO(newline="")
    writer = csv.writer(text, quoting=quoting)
    writer.writerow([f"column\n{i}" for i in range(len(rows[0]) if rows else 1)])
    writer.writerows(rows)
    path = tmp_path_factory.getbasetemp() / "x.csv"
    path.write_bytes(text.getvalue().encode())
    bare = [row for row in rows if quoting == csv.QUOTE_MINIMAL and len(row) > 1 and not any(row)]
    assert rows_of(path, block_bytes) == [row for row in rows if row not in bare]


def test_empty_lines_are_no_rows(tmp_path):
    (tmp_path / "one.csv").write_text('a\n1\n\n""\n2\n')
    assert rows_of(tmp_path / "one.csv", 100) == [["1"], [""], ["2"]]
    earlier = rows_of(tmp_path / "one.csv", 100, rules=Rules.RELEASE_0_4)
    assert earlier == [["1"], [""], [""], ["2"]]
    (tmp_path / "two.csv").write_text("\ufeffa,b\n1,2\n\n3,4\n")
    assert rows_of(tmp_path / "two.csv", 100) == [["1", "2"], ["3", "4"]]


@given(
    st.lists(st.sampled_from(["a", ",", ",", '"', '"', "\n", "\r\n", "\r", "a,a\n"]), max_size=25),
    st.integers(1, 9),
)
def test_malformed_text_is_refused_like_python_at_any_block_size(tmp_path_factory, parts, size):
    path, text = tmp_path_factory.getbasetemp() / "x.csv", "".join(parts)
    path.write_bytes(f"x,y\n{text}".encode())

    def outcome(block_bytes):
        bad = []
        return rows_of(
            path, block_bytes, on_bad_row=lambda _, row, why: bad.append(row.line)
        ), sorted(bad)

    rows, bad = outcome(size)
    assert (rows, bad) == outcome(1000)
    try:
        lines, expected = io.StringIO(text, newline="").readlines(), []
        for row in (reader := csv.reader(lines, strict=True)):
            if any(row) or '"' in lines[reader.line_num - 1]:
                expected.append(row)
    except csv.Error:
        assert bad
    else:
        assert rows == [row for row in expected if len(row) == 2]
        assert len(rows) + len(bad) == len(expected)


@pytest.mark.parametrize("value", ["x" * 200, '"' + "x\n" * 100])
def test_a_record_above_the_size_limit_is_refused(tmp_path, value):
    (tmp_path / "x.csv").write_text(f"a,b\n1,{'x' * 97}\n2,{value}\n")
    with pytest.raises(InputError, match=r"line 3: .*longer than .*`memory_limit_bytes`"):
        rows_of(tmp_path / "x.csv", 16, record_bytes_max=100)


def test_the_first_byte_that_is_not_utf8_is_named(tmp_path):
    (tmp_path / "x.csv").write_bytes(b"a\n" + "ü\n".encode() * 2000 + b"\xfc\n")
    with pytest.raises(InputError, match=r"x\.csv: line 2,002: not UTF-8 text \(byte 0xfc"):
        rows_of(tmp_path / "x.csv", 1000)


def test_legacy_rules_allow_text_after_a_quote_but_swallow_no_rows(tmp_path):
    (tmp_path / "x.csv").write_text('a,b\n1,"x"y\n2,"x\ny"\n')
    assert rows_of(tmp_path / "x.csv", 8, rules=Rules.RELEASE_0_1) == [["1", "xy"], ["2", "x\ny"]]
    (tmp_path / "x.csv").write_text('a,b\n1,"x\n2,"y"\n')
    with pytest.raises(InputError, match="line 2: a quoted field is not closed"):
        rows_of(tmp_path / "x.csv", 8, rules=Rules.RELEASE_0_1)
