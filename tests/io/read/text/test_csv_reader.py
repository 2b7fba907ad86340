import collections
import csv
import io

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from laminar.errors import InputError
from laminar.io.read.text.csv_reader import read_text

fields = st.text(st.sampled_from('ab,"\n\r 0ü'), max_size=12)


def rows_of(path, block_bytes):
    return [
        [value or "" for value in row.values()]
        for batch in read_text(str(path), block_bytes)
        for row in batch.to_pylist()
    ]


@given(
    st.integers(1, 3).flatmap(
        lambda width: st.lists(st.lists(fields, min_size=width, max_size=width), max_size=20)
    ),
    st.sampled_from([csv.QUOTE_MINIMAL, csv.QUOTE_ALL]),
    st.integers(8, 100),
)
@example([["x" * 5_000], [""], ["1"]], csv.QUOTE_MINIMAL, 16)
@example([["x\r\n" * 4]] * 8, csv.QUOTE_ALL, 50)  # blocks end within these line breaks
def test_every_record_that_python_writes(tmp_path_factory, rows, quoting, block_bytes):
    """Also when none fits a block, and with line breaks in fields wherever a block ends."""
    text = io.StringIO(newline="")
    writer = csv.writer(text, quoting=quoting)
    writer.writerow([f"column\n{i}" for i in range(len(rows[0]) if rows else 1)])
    writer.writerows(rows)
    path = tmp_path_factory.getbasetemp() / "x.csv"
    path.write_bytes(text.getvalue().encode())
    assert rows_of(path, block_bytes) == rows


def test_empty_lines_are_values_of_the_only_column(tmp_path):
    (tmp_path / "one.csv").write_text('a\n1\n\n""\n2\n')
    assert rows_of(tmp_path / "one.csv", 100) == [["1"], [""], [""], ["2"]]
    (tmp_path / "two.csv").write_text("\ufeffa,b\n1,2\n\n3,4\n")
    assert rows_of(tmp_path / "two.csv", 100) == [["1", "2"], ["3", "4"]]


def test_a_quote_that_does_not_end_is_told(tmp_path):
    (tmp_path / "x.csv").write_text('a,b\n1,"x\n2,y\n')
    with pytest.raises(InputError, match=r"x\.csv: a quoted field does not end"):
        rows_of(tmp_path / "x.csv", 1 << 20)


def test_the_first_byte_that_is_not_utf8_is_named(tmp_path):
    path = tmp_path / "x.csv"
    path.write_bytes(b"a\n" + "ü\n".encode() * (1 << 20) + b"\xfc\n")
    with pytest.raises(InputError, match=r"x\.csv: not UTF-8 text \(byte 0xfc at offset 3,145,730"):
        collections.deque(read_text(str(path), 1 << 20), maxlen=0)
