"""Invariant: a table saved as CSV in any spelling gives the results of the table itself.

An ambiguous spelling may be refused instead.
"""

import csv
import datetime
import io
import math
from decimal import Decimal
from random import Random

import duckdb
import pyarrow as pa
import pytest

from laminar import flow
from laminar.errors import ColumnTypeError, InputError, LaminarError
from laminar.io.read import footers
from tests.inputs.readers import Stream
from tests.io.read.generated import query, read_as_job, with_block_sizes
from tests.io.test_input_options import csv as csv_options
from tests.io.test_input_options import read
from tests.seeds import seeds

WORDS = ["ada", "NA", "b;c", "d, e", 'say "f"', "g\nh", "Łódź", "i|j", "NULL"]
DAYS = ["%Y-%m-%d", "%Y/%m/%d", "%d.%m.%Y", "%d/%m/%Y", "%-m/%-d/%Y", "%d-%b-%Y", "%-d %B %Y"]
DAYS += ["%b %-d, %Y", "%A, %B %d, %Y"]
CLOCKS = [" %H:%M:%S", " %-I:%M:%S %p", " %-H:%M:%S.%f0"]
LOCALES = [(".", ""), (".", ","), (".", "'"), (",", ""), (",", "."), (",", "\u202f")]
QUERIES = [
    "select * from t order by id",
    "select max(n), min(price), max(rate), max(day), min(seen), max(instant) from t",
    "select count(*), count(n), count(word), count(day), sum(price), sum(n) from t",
    "select id from t where day >= '2026-01-01' or n > 9 order by price, id",
    "select id from t order by instant, id",
    "select count(*) from t a join t b on a.word = b.word and a.id < b.id",
]


def table_of(random):
    """The first row has no null, and its day and its price show the date order and decimal mark."""
    start = datetime.datetime(2025, 11, 25)  # noqa: DTZ001
    rows = []
    for number in range(random.randint(2, 60)):
        moment = start + datetime.timedelta(seconds=random.randrange(10**7) if number else 5)
        row = {
            "n": random.randint(-1, 1) * random.randrange(10 ** random.randint(1, 7)),
            "price": Decimal(random.randint(-(10**8), 10**8) // random.choice([1, 10**5])) / 100,
            "rate": random.choice([0.5, -12.25, 1234.5, math.inf, -math.inf]),
            "day": moment.date(),
            "seen": moment,
            "instant": moment.replace(tzinfo=datetime.UTC),
            "paid": random.random() < 0.5,
            "word": random.choice(WORDS) if number else "ada",
        }
        row["price"] = row["price"] if number else Decimal("1009.50")
        nulls = {name: None for name in row if number and random.random() < 0.15}
        rows.append({"id": number, **row, **nulls})
    return rows


def spelled(rows, random, **ambiguous):
    """The text of a file, and its encoding. ``ambiguous`` has the spellings of some columns."""
    mark, separator = random.choice(LOCALES)
    signs = random.choice(["-", "-", "+"])
    day, marker = random.choice(DAYS), random.choice(["", "", "NA", "NULL", "\\N"])
    in_locale = str.maketrans({".": mark, ",": separator})

    def with_offset(instant):
        zone = datetime.timezone(datetime.timedelta(minutes=random.choice([0, 60, -300, 330])))
        return instant.astimezone(zone).isoformat(random.choice(" T")).removesuffix(":00")

    seen = day + random.choice(CLOCKS)
    spellings = {
        "id": str,
        "n": lambda n: f"{n:{signs},}".translate(in_locale),
        "price": lambda price: f"{price:{signs},.2f}".translate(in_locale),
        "rate": lambda rate: f"{rate:{signs},}".translate(in_locale),
        "day": lambda value: value.strftime(day),
        "seen": lambda value: value.strftime(seen),
        "instant": with_offset,
        "paid": random.choice([str, lambda paid: str(paid).upper()]),
        "word": str,
    } | ambiguous
    delimiter = random.choice(",;\t|")
    left, right = [""] * random.randint(0, 1), [""] * random.choice([0, 0, 2])
    text = io.StringIO(newline="")
    quoting = random.choice([csv.QUOTE_MINIMAL, csv.QUOTE_ALL])
    ending = random.choice(["\n", "\r\n"])
    writer = csv.writer(text, delimiter=delimiter, quoting=quoting, lineterminator=ending)
    width = len(left + right) + len(spellings)
    if random.random() < 0.2:
        text.write(f"sep={delimiter}{ending}")
    for title in random.choice([[], [], [["Sales, May"], []], [["Sales"], ["Exported", "2026"]]]):
        writer.writerow(title + [""] * (width - len(title)) * random.randint(0, 1))
    writer.writerow([*left, *spellings, *right])
    for row in rows:
        nulls = dict.fromkeys(row, marker) | {"word": ""}
        cells = [nulls[name] if it is None else spellings[name](it) for name, it in row.items()]
        writer.writerow([*left, *cells, *right])
        if random.random() < 0.05:
            writer.writerow(random.choice([[], [""] * width]))
    return text.getvalue(), random.choice(["utf-8", "utf-8-sig", "utf-16"])


def save(path, rows, random, **ambiguous):
    text, encoding = spelled(rows, random, **ambiguous)
    path.write_bytes(text.encode(encoding))
    return path


@seeds(40, 3000)
def test_every_unambiguous_spelling_gives_the_rows_of_the_table(tmp_path, monkeypatch, seed):
    random = Random(seed)
    with_block_sizes(monkeypatch, random)
    rows = table_of(random)
    path = save(tmp_path / "t.csv", rows, random)
    assert read_as_job(path)[1] == rows


@seeds(6, 300)
@pytest.mark.slow
def test_a_stream_reads_every_unambiguous_spelling(tmp_path, seed):
    random = Random(seed)
    rows = table_of(random)
    source = flow.files(save(tmp_path / "t.csv", rows, random))
    assert Stream(source, tmp_path / "state").poll().sort_by("id").to_pylist() == rows


def answers(text, rows, path):
    """The rows of a query on the file, and those that DuckDB computes from the table."""
    with duckdb.connect() as database:
        database.register("t", pa.Table.from_pylist(rows))
        expected = database.sql(text).to_arrow_table()
    tables = query(text, path), expected
    return [[column.to_pylist() for column in table.columns] for table in tables]


@seeds(6, 300)
@pytest.mark.slow
def test_queries_on_an_unambiguous_spelling_are_right(tmp_path, seed):
    random = Random(seed)
    rows = table_of(random)
    path = save(tmp_path / "t.csv", rows, random)
    for text in QUERIES:
        found, expected = answers(text, rows, path)
        assert found == expected, text


AMBIGUOUS = [
    {"n": "{} kg".format},
    {"n": "{:04}".format},
    {"n": lambda n: "unknown" if n % 7 == 1 else str(n)},
    {"price": "${:,.2f}".format},
    {"price": "{:.2f} €".format},
    {"rate": lambda rate: f"{min(max(rate, -50), 50):.0%}"},
    {"day": "{:%-m/%-d/%y}".format},
    {"day": "{:%d-%b-%y}".format},
    {"seen": "{:%d/%m/%y %-I:%M %p}".format},
    {"instant": "{:%Y-%m-%d %-H:%M:%S} CET".format},
]


@pytest.mark.parametrize("spelling", AMBIGUOUS)
@seeds(1, 30)
@pytest.mark.slow
def test_an_ambiguous_column_is_copied_but_not_ordered(tmp_path, seed, spelling):
    random = Random(seed)
    rows = table_of(random)
    rows[0]["n"], rows[1]["n"] = 1, 12345
    path = save(tmp_path / "t.csv", rows, random, **spelling)
    [(name, spell)] = spelling.items()
    copied = query(f"select {name} from t order by id", path)[name].to_pylist()
    values = [(text, row[name]) for text, row in zip(copied, rows, strict=True)]
    assert all(value is None or text == spell(value) for text, value in values)
    for text in (f"select max({name}) from t", f"select id from t order by {name}"):
        with pytest.raises(LaminarError, match=f"'{name}'.*convert it with"):
            query(text, path)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("id;x\n1;9,50\n2;1.234,00\n", [Decimal("9.5"), 1234]),
        ("id;x;y\n1;1.234;0,5\n2;999;1\n", [1234, 999]),
        ("id;x;y\n1;1.234;0.5\n2;999;1\n", [1.234, 999]),
        ("id;x;y\n1;1,234;0,5\n2;999;1\n", [1.234, 999]),
        ('id,x,y\n1,"1,234",0.5\n2,999,1\n', [1234, 999]),
        ("id;x\n1;1.234.567\n2;12.500\n", [1234567, 12500]),
        ("id,x\n1,1.234\n2,999\n", [1.234, 999]),
        ("id;x, net\n1;9,5\n", [9.5]),
        ("id\n9,5\n10\n0,5\n", [9.5, 10, 0.5]),
        ("id;x;y, net\n2026-01-14;a;2,053.253\n", ["a"]),
        ("id;x\n1;1.234\n2;999\n", ["1.234", "999"]),
        ('id,x\n1,"1,234"\n2,999\n', ["1,234", "999"]),
        ('id,x,y\n1,1.234,"1,2"\n', ["1.234"]),
        ('id,x,y\n1,1.250,"38,40"\n', ["1.250"]),
        ("id;x;y\n1;1,250;1.2\n", ["1,250"]),
        ("Report\nid;x;y\na;b;c\n", ["b"]),
        ("Sales, all regions\n\nid,x\n1,2\n3,4\n", [2, 4]),
        ("Report\n\nid\n1\n2\n", [1, 2]),
        ("id;x\nLee, Ann;Rome, IT\nRay, Bob;Oslo, NO\n", ["Rome, IT", "Oslo, NO"]),
        ("id,x\n1,2\n\nid,x\n3,4\n", ["2", "x", "4"]),
        ('id,x\n1,"1,2"\n2,"3,10"\n', ["1,2", "3,10"]),
        ('id,x\n1,"1,05"\n2,"3,1"\n', [1.05, 3.1]),
        ('id,x,y\n1,"101,102",0.5\n2,"103,104,105",1\n', ["101,102", "103,104,105"]),
        ("id;x;y\n1;192.168.100.200;0,5\n", ["192.168.100.200"]),
        ("id\tx\ty\n1\t1.234\t1.234.567\n", [1234]),
        ("id,x,\nAnn,n/a,absent\nBob,1,\n", [None, 1]),
        ("id,x,\nAnn,5,\nsub,total,x\nCy,2,\nDi,3,\n", ["5", "total", "2", "3"]),
        ("id,2023,2024\nA,1950,2010\nB,6,7\n", [1950, 6]),
        ("id,1,2\nA,0.5,1.5\n", [0.5]),
        ("id,x\n1,Jan  5 2024 10:00AM\n", [datetime.datetime(2024, 1, 5, 10)]),  # noqa: DTZ001
        ('id,x,y\n1,"1,2",0.5\n', ["1,2"]),
        ("id,x\n1,192.168.100.200\n", ["192.168.100.200"]),
        ("id\na|b\nc|d\n", ["a|b", "c|d"]),
        ("id,2020,2021\nDE,5,7\n", [5]),
        ('id,x\n1,""\n2,\n3,NA\n4,a\n', ["", None, "NA", "a"]),
        ('id,x\n1,"a\nb,c"\n', ["a\nb,c"]),
    ],
)
def test_the_whole_file_decides_what_a_value_means(tmp_path, text, expected):
    (tmp_path / "t.csv").write_text(text)
    assert read(tmp_path / "t.csv")[0].columns[:2][-1].to_pylist() == expected


@pytest.mark.parametrize(("late", "first"), [("0,5", 1234), ("0.5", 1.234), ("5", "1.234")])
def test_a_late_row_settles_the_decimal_mark(tmp_path, late, first):
    lines = [f"{number};1.234;7\n" for number in range(10_000)]
    (tmp_path / "t.csv").write_text("id;x;y\n" + "".join(lines) + f"10000;1.234;{late}\n")
    assert read_as_job(tmp_path / "t.csv")[1][0]["x"] == first


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("1,Ann,NULL\n2,Bob,5\n", "line 1: .*not a header"),
        ("ann,true,Jan 5 2024\nbo,false,Jan 6 2024\n", "line 1: .*not a header"),
        ("id,name\nAnn,NA,x\nBo,5,y\nCy,6,z\n", "line 2: expected 2 columns"),
        ("id,b\nx,y\np,q,r\n" + "a,2,3\n" * 9, "line 3: expected 2 columns"),
        ("Report\nid;x\na;b\n", "line 1: .*title"),
        ("id\n1\n2,3\n", "line 3: expected 1 columns"),
        ("Report,\nid,x\na,b\n", "line 1: .*title"),
        ("Account,Checking,\nid,name,x\n1,a,2\n", "line 1: .*title"),
        ("id,x,,\nAnn,tbd,call,back\nBob,5,,\n", "line 1: .*title"),
        ("id\nMain St, Rome, IT\nHigh St, Oslo, NO\n", "line 1: .*title"),
        ("1,1e-05,-inf,$5.00,9:05\n2,0.5,1.5,$6.00,10:00\n", "line 1: .*not a header"),
        ('id,x,y\n1,"a,1\n\n2,b,2\n3,6",3\n', "line 2: .*look like rows"),
        ("Sales,,\nid,1,2\nA,5,6\n", "line 1: .*title"),
    ],
)
def test_no_row_is_lost_as_a_header_or_a_title(tmp_path, text, message):
    (tmp_path / "t.csv").write_text(text)
    with pytest.raises(InputError, match=message):
        read(tmp_path / "t.csv")


def test_the_numbers_that_pandas_gives_to_columns_are_names(tmp_path):
    (tmp_path / "t.csv").write_text(",0\n0,1.5\n1,2.5\n")
    assert read(tmp_path / "t.csv", by="0")[0]["0"].to_pylist() == [1.5, 2.5]


def test_a_declared_type_shows_that_numbers_are_names(tmp_path):
    (tmp_path / "t.csv").write_text("id,10\nA,5\n")
    assert read(tmp_path / "t.csv", **csv_options(types={"10": "int"}))[0]["10"].to_pylist() == [5]


@pytest.mark.parametrize(
    "texts",
    [
        ["id\tx\n1\t1.234,5\n", "id\tx\n2\t1.234\n"],
        ['id,x\n1,"1.234,50"\n', "id,x\n2,1.250\n"],
        ["id,x\n1,Fri Jan  5 10:00:00 2024\n"],
        ["id,x\n1,09\n", "id,x\n2,010\n"],
        ["id;x\n" + "1;12\n" * 20_000 + "2;2.500\n"],
    ],
)
def test_a_doubt_may_come_from_another_file_or_a_late_row(tmp_path, texts):
    for number, text in enumerate(texts):
        (tmp_path / f"{number}.csv").write_text(text)
    assert "'x' stayed text" in read_as_job(tmp_path)[2][0]


def test_an_unnamed_column_stays_if_any_file_has_a_value_in_it(tmp_path):
    for name, rows in (("a", "1,\n"), ("b", ""), ("c", "2,x\n")):
        (tmp_path / f"{name}.csv").write_text(f"id,\n{rows}")
    assert read(tmp_path)[0].to_pydict() == {"id": [1, 2], "": [None, "x"]}


def test_a_growing_file_whose_header_moves_is_refused(tmp_path):
    (folder := tmp_path / "in").mkdir()
    (path := folder / "a.csv").write_text("Report\nid|a\n")
    stream = Stream(flow.folder(folder), tmp_path / "state")
    assert len(stream.poll()) == 1
    with path.open("a") as file:
        file.write("1|2\n")
    with pytest.raises(InputError, match="line 2: the added rows show another header"):
        stream.poll()


def test_each_file_has_its_own_dialect(tmp_path):
    (tmp_path / "a.csv").write_text('id,x\n1,"1,234.50"\n')
    (tmp_path / "b.csv").write_text("Export\n\nid;x\n2;1.234,50\n")
    assert read(tmp_path)[0]["x"].to_pylist() == [Decimal("1234.5")] * 2


def test_a_watched_folder_refuses_points_that_may_separate_thousands(tmp_path):
    (folder := tmp_path / "in").mkdir()
    (folder / "a.csv").write_text("id;x;y\n1;2.000;0,5\n")
    stream = Stream(flow.folder(folder), tmp_path / "state")
    assert stream.poll()["x"].to_pylist() == [2000]
    (folder / "b.csv").write_text("id;x;y\n2;1.000;1\n")
    with pytest.raises(InputError, match=r"b\.csv: .*'x' may separate thousands"):
        stream.poll()


@pytest.mark.parametrize(("header", "late"), [("id,", "a"), ("id,x", "$5")])
def test_a_column_that_is_empty_in_the_sample_is_judged_by_its_later_values(
    tmp_path, monkeypatch, header, late
):
    monkeypatch.setattr(footers, "SAMPLE_BYTES", 1)
    (tmp_path / "t.csv").write_text(f"{header}\n1,\n2,\n3,{late}\n")
    with pytest.raises(ColumnTypeError):
        read(tmp_path / "t.csv")
    assert read(tmp_path / "t.csv", whole_csv=True)[0].columns[1].to_pylist() == [None, None, late]


@pytest.mark.parametrize("delimiter", ",\t")
def test_a_stray_quote_swallows_no_rows(tmp_path, delimiter):
    text = 'id,t\n1,"It began\n2,and went on\n3,to the end."\n4,done\n'.replace(",", delimiter)
    (path := tmp_path / "t.csv").write_text(text)
    for options in ({}, {"bad_rows": str(tmp_path / "bad")}):
        with pytest.raises(
            InputError, match="line 2: a quoted field has lines that look like rows"
        ):
            read(path, **options)
    assert read(path, **csv_options(quote=""))[0]["id"].to_pylist() == [1, 2, 3, 4]
    assert read(path, **csv_options(escape='"'))[0]["id"].to_pylist() == [1, 4]
