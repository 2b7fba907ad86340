"""Each kind of job, for an environment with the oldest dependencies and no test tools."""

import importlib
import pkgutil
import subprocess
import sys
import tempfile
import warnings
from collections import Counter

import deltalake
import pyarrow as pa
import pyarrow.csv as csv
import pyarrow.parquet as pq

import laminar
from laminar import flow
from laminar.storage.cloud.object_store import ObjectStore

SKIPPED = ("__main__", "ray_", "dask_", "ibis")


def main(folder):
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        for module in pkgutil.walk_packages(laminar.__path__, "laminar."):
            if not any(part.startswith(SKIPPED) for part in module.name.split(".")):
                importlib.import_module(module.name)

    users = [f"user {number % 37}" for number in range(10_000)]
    rows = pa.table({"id": range(len(users)), "user": users})
    csv.write_csv(rows, f"{folder}/in.csv")
    out = f"{folder}/table/1"
    laminar.run_shuffle(
        f"{folder}/in.csv",
        by="user",
        out=out,
        where="id >= 100",
        workers=2,
        table=f"delta:{folder}/table",
    )
    assert pq.read_table(out).sort_by("id").to_pylist() == rows[100:].to_pylist()
    assert deltalake.DeltaTable(f"{folder}/table").version() == 0

    counts = flow.read(flow.files(out)).key_by("user").at_end().aggregate(rows="count")
    flow.run(counts.write(flow.parquet(f"{folder}/counts")), workers=2, store=f"{folder}/state")
    found = pq.read_table(f"{folder}/counts").sort_by("user").to_pylist()
    assert [(row["user"], row["rows"]) for row in found] == sorted(Counter(users[100:]).items())

    expected = sorted(Counter(users[100:]).items())
    query = "select user, count(*) as n from t group by user"
    command = [sys.executable, "-m", "laminar.cli", "map", "--sql", query, "--input", f"t={out}"]
    subprocess.run([*command, "--by", "t=user", "--out", f"{folder}/map", "--quiet"], check=True)
    for result in (
        pq.read_table(f"{folder}/map"),
        laminar.sql(query.replace("user", '"user"'), inputs={"t": out}, workers=1).read_all(),
    ):
        assert sorted((row["user"], row["n"]) for row in result.to_pylist()) == expected

    store = ObjectStore(f"file://{folder}")
    store.create("object", b"content")
    assert store.read("object") == b"content"
    print("all jobs are correct with the oldest dependencies")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        main(temporary)
