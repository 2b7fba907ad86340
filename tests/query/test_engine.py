"""DataFusion as a worker keeps it from one query to the next."""

import pyarrow as pa
import pyarrow.parquet as pq

from laminar.query.engine import Engine
from laminar.query.memory import Memory
from laminar.query.script import Session


def test_a_scan_takes_the_batch_size_of_the_current_query(tmp_path):
    pq.write_table(pa.table({"k": range(1000)}), tmp_path / "t.parquet")
    engine = Engine(tmp_path, Memory(1 << 30), 1, 500, Session())
    engine.context.register_parquet("t", tmp_path / "t.parquet")
    encoded = engine.query("select k from t").execution_plan().to_bytes(engine.context)
    for rows in (500, 200, 1000):
        engine.set_batch_rows(rows)
        assert set(map(len, engine.execute(engine.load(encoded), 0))) == {rows}
