import pytest

from laminar.cli.commands.shuffle import job_spec
from laminar.cli.main import build_parser
from laminar.errors import ConfigError
from laminar.hosting.cores import WorkerSize
from laminar.io.input_options import CsvOptions, InputOptions
from laminar.support.option_names import spelling


def reading(*options):
    arguments = ["shuffle", "in.csv", "--by", "id", "--out", "out", *options]
    return job_spec(build_parser().parse_args(arguments), WorkerSize(1, 1, 1 << 30)).reading


def test_all_options():
    assert reading() == InputOptions()
    given = reading(
        *("--select", 'id,"a, b"', "--select", "c", "--where", "id > 3", "--union-by-name"),
        *("--input-format", "csv", "--csv-strict-nulls"),
        *("--csv-delimiter", "TAB", "--csv-names", "id,x=y", "--csv-null", "NA", "--csv-null", ""),
        *("--csv-types", "x=y=decimal(5,2)", "--csv-types", "id=int", "--csv-all-text"),
        *("--csv-quote", "'", "--csv-escape", "\\", "--no-csv-trim", "--csv-thousands", " "),
        *("--csv-date-order", "dmy", "--folder-types", "zip=text", "--bad-rows", "bad.jsonl"),
        *("--csv-skip", "2", "--csv-decimal-comma", "--csv-encoding", "cp1252"),
    )
    assert given == InputOptions(
        select=("id", "a, b", "c"),
        where="id > 3",
        union_by_name=True,
        folder_types={"zip": "text"},
        bad_rows="bad.jsonl",
        format="csv",
        csv=CsvOptions(
            delimiter="\t",
            skip_lines=2,
            names=("id", "x=y"),
            nulls=("NA", ""),
            types={"x=y": "decimal(5,2)", "id": "int"},
            strict_nulls=True,
            all_text=True,
            quote="'",
            escape="\\",
            trim=False,
            thousands=" ",
            date_order="dmy",
            decimal_comma=True,
            encoding="cp1252",
        ),
    )


@pytest.mark.parametrize(
    ("options", "message"),
    [
        (("--select", '"id'), "--select has an unclosed or misplaced quote"),
        (("--select", "a"), "--select leaves out 'id'"),
        (("--csv-types", "id"), "COLUMN=TYPE, got 'id'"),
        (("--csv-skip", "-1"), "a number of lines"),
        (("--csv-delimiter", ""), "one ASCII character"),
    ],
)
@spelling(as_flags=True)
def test_invalid_options_are_refused(options, message):
    with pytest.raises(ConfigError, match=message):
        reading(*options)
