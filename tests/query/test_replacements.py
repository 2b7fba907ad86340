"""Group references in the replacement of ``regexp_replace`` end where a reader expects."""

import random

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.errors import QueryError
from tests.query.workers import rows_of, run

# What each piece of a replacement inserts, when the groups are "ab" and "7".
PIECES = {"$1": "ab", "$2": "7", "${1}": "ab", r"\2": "7", "$$": "$", "$$1": "$1", "$n ": "7 "}
PIECES |= {text: text for text in ("_", "x", "-", "é")} | {r"$\2": "$7"}


@pytest.mark.slow
@pytest.mark.parametrize("pattern", [r"(\w+)=(?<n>\d)", r"^(\w+)=(?P<n>\d)$"])
def test_a_replacement_is_the_concatenation_of_its_pieces(pattern, tmp_path):
    rng = random.Random(0)
    replacements = [rng.choices(list(PIECES), k=rng.randint(1, 4)) for _ in range(60)]
    items = ", ".join(
        f"regexp_replace(s, '{pattern}', '{''.join(pieces)}') as c{number}"
        for number, pieces in enumerate(replacements)
    )
    pq.write_table(pa.table({"s": ["ab=7"]}), tmp_path / "t.parquet")
    [row] = rows_of(run(f"select {items} from t", {"t": tmp_path}, workers=1).table)
    assert list(row) == ["".join(map(PIECES.get, pieces)) for pieces in replacements]


@pytest.mark.parametrize("replacement", ["$USD", "$2", "$10"])
def test_a_group_that_the_pattern_lacks_is_refused(replacement):
    with pytest.raises(QueryError, match=r"has no group .* write \$\$ for a dollar sign"):
        run(rf"select regexp_replace('a(b', '(?:a)\((b)', '{replacement}')", {}, workers=1)
