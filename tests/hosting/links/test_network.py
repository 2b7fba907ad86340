"""The network options of jobs, from the user's arguments to each worker."""

import io
import subprocess
import sys

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar import flow, map_partitions, run_shuffle, sql
from laminar.cli.main import main
from laminar.config import ShuffleConfig
from laminar.errors import ConfigError
from laminar.hosting.links.network import NetworkOptions, WorkerNetwork, new_key
from laminar.hosting.local import LocalHost

ROWS = 50_000


@pytest.fixture
def source(tmp_path):
    rows = pa.table({"id": range(ROWS), "text": ["the same text in every row"] * ROWS})
    pq.write_table(rows, tmp_path / "in.parquet", row_group_size=5_000, use_dictionary=False)
    return tmp_path / "in.parquet"


def test_a_worker_reads_the_settings_that_its_host_wrote():
    network = WorkerNetwork(new_key(), "[fd00::1]:9-10", NetworkOptions("lz4", "9-10", "eth1"))
    assert WorkerNetwork.read(io.BytesIO(network.encode())) == network


@pytest.mark.parametrize(("given", "codec"), [("auto", "auto"), ("none", None), ("zstd", "zstd")])
def test_the_options_reach_the_fabric(given, codec):
    network = WorkerNetwork(new_key(), options=NetworkOptions(given))
    config = network.configure(ShuffleConfig())
    assert config == ShuffleConfig(keys=(bytes.fromhex(network.key),), compression=codec)


@pytest.mark.parametrize("encryption", [True, False, "tls-only"])
def test_the_encryption_of_a_job_reaches_the_fabric(encryption):
    network = WorkerNetwork(new_key(), options=NetworkOptions(encryption=encryption))
    config = WorkerNetwork.read(io.BytesIO(network.encode())).configure(ShuffleConfig())
    assert config.encryption == encryption


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"wire_compression": "gzip"}, "one of auto, none, lz4, zstd"),
        ({"ports": "9100-9000"}, "like 9000-9100"),
        ({"ports": 9000}, "ports must be text"),
        ({"ports": "9000"}, "too narrow"),
        ({"interface": "no-such0"}, "no network interface 'no-such0'"),
        ({"encryption": None}, "True or False"),
        ({"on": "dask", "ports": "9000-9100", "advertise": "a.invalid:80"}, "outside `ports`"),
    ],
)
def test_every_job_refuses_invalid_options_before_it_starts(source, tmp_path, options, message):
    out, options = tmp_path / "out", {"workers": 2, **options}
    with pytest.raises(ConfigError, match=message):
        run_shuffle(source, by="id", out=out, **options)
    with pytest.raises(ConfigError, match=message):
        map_partitions(lambda rows: rows, {"rows": source}, by="id", out=out, **options)
    job = flow.read(flow.files(source)).write(flow.parquet(out))
    with pytest.raises(ConfigError, match=message):
        flow.run(job, store=tmp_path / "state", **options)
    assert not out.exists()


def test_the_command_line_refuses_invalid_ports(source, tmp_path, capsys):
    assert main(["shuffle", str(source), "--by=id", f"--out={tmp_path}/o", "--ports=a-b"]) == 2
    assert "like 9000-9100, got 'a-b'" in capsys.readouterr().err


@pytest.mark.slow
def test_wire_compression_shrinks_what_workers_send(source, tmp_path):
    plain, compressed = (
        run_shuffle(source, by="id", out=tmp_path / codec, workers=2, wire_compression=codec)
        for codec in ("none", "zstd")
    )
    assert plain.rows == compressed.rows == ROWS
    assert 0 < compressed.bytes_sent < 0.8 * plain.bytes_sent


@pytest.mark.slow
def test_a_summary_counts_the_rows_that_workers_fetch(tmp_path):
    rows = pa.table({"id": range(20 * ROWS), "text": ["the same text in every row"] * 20 * ROWS})
    pq.write_table(rows, tmp_path / "in.parquet", row_group_size=ROWS, use_dictionary=False)
    query = "select *, row_number() over (partition by id % 1000 order by id) n from t"
    plain, compressed = (
        sql(
            query,
            {"t": tmp_path / "in.parquet"},
            out=tmp_path / codec,
            workers=2,
            wire_compression=codec,
        )
        for codec in ("none", "zstd")
    )
    assert rows.nbytes / 20 < plain.bytes_sent == plain.bytes_unencoded
    assert 0 < compressed.bytes_sent < compressed.bytes_unencoded / 2


@pytest.mark.slow
def test_a_local_job_does_not_load_cryptography(source, tmp_path):
    assert not LocalHost(1).network.options.encryption
    (tmp_path / "cryptography.py").write_text("raise SystemExit('cryptography was imported')")
    command = ["-m", "laminar.cli", "shuffle", source, "--by=id", "--out=out", "--workers=2"]
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("PYTHONPATH", str(tmp_path), prepend=":")
        subprocess.run([sys.executable, *command], cwd=tmp_path, check=True)
