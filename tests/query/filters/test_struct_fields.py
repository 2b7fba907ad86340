"""A scan decodes only the fields of a struct that the query reads, and the result is the same."""

import random

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from tests.query.workers import assert_same, duckdb_alone, rows_of, run

VALUES = [
    *("s.a", "s['b']", "s.c.x", "s['c']['y']", "s.c", "s", "s.l[1]", "s is null", "s.c is null"),
    *("coalesce(s, s)['a']", "(case when s.a > 1 then s.c end)['y']", "s.a + s.c.x"),
    *("(select max(u.s.b) from t u where u.s.a = r.s.a)", "lag(s) over (order by id)"),
]
SOURCES = [
    "t",
    "(select id, s from t where s.a > 0 or s.c.x is null)",
    "(select * from t where id < 9 union all select * from t where id > 20)",
    "(select a.id, b.s from t a left join t b on a.s.a * 9 = b.id)",
    "(select min(id) id, s from t group by s)",
    "(select * from t order by s.b, id limit 9)",
    "(with v as (select *, random() n from t) select a.* from v a join v b using (id))",
]


def write_structs(path, rng):
    def maybe(value):
        return value if rng.random() < 0.8 else None

    def struct():
        inner = {"x": maybe(rng.randrange(2)), "y": maybe(rng.choice("pq"))}
        fields = {"a": rng.randrange(3), "b": rng.choice("uv"), "c": inner, "l": [maybe(1)]}
        return maybe({name: maybe(value) for name, value in fields.items()})

    rows = pa.table({"id": range(40), "s": [struct() for _ in range(40)]})
    pq.write_table(rows, path, row_group_size=20)


@pytest.mark.sampled
@pytest.mark.slow
@pytest.mark.parametrize(
    "seed",
    [pytest.param(seed, marks=pytest.mark.nightly if seed >= 7 else ()) for seed in range(140)],
)
def test_any_use_of_a_struct_equals_duckdb(seed, tmp_path):
    rng = random.Random(seed)
    write_structs(tmp_path / "0.parquet", rng)
    first, second = rng.sample(VALUES, 2)
    text = f"select id, {first} v, {second} w from {SOURCES[seed % len(SOURCES)]} r order by id"
    inputs = {"t": tmp_path}
    assert_same(run(text, inputs).table, duckdb_alone(text, inputs), ordered=True)


def test_the_other_fields_are_not_decoded(tmp_path):
    path = tmp_path / "0.parquet"
    write_structs(path, random.Random(0))
    text = "select max(r['c']['x']), count(*) from (select id, s r from t) where id > 3 and r.a < 2"
    expected = duckdb_alone(text, {"t": tmp_path})
    group = pq.read_metadata(path).row_group(0)
    with path.open("r+b") as file:
        for chunk in map(group.column, range(group.num_columns)):
            if chunk.path_in_schema in ("s.b", "s.c.y"):
                file.seek(chunk.data_page_offset)
                file.write(b"\xff" * 20)
    assert rows_of(run(text, {"t": tmp_path}).table) == rows_of(expected)


@pytest.mark.slow
@pytest.mark.parametrize("where", ["true", "s is null or s.a > 0", "s is null or s = s"])
def test_a_required_field_of_a_null_struct_is_null(where, tmp_path):
    fields = [pa.field(name, pa.int64(), nullable=False) for name in ("A", "a")]
    structs = pa.array([(1, 2), None, None, None], pa.struct(fields))
    pq.write_table(pa.table({"s": structs}), tmp_path / "0.parquet", row_group_size=2)
    text = f"select s.a from t where {where} order by 1"
    assert run(text, {"t": tmp_path}).table[0].to_pylist() == [2, None, None, None]
