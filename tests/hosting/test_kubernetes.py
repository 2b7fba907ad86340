"""Manifests are what Kubernetes takes, and what their pods run does the job."""

import json
import os
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import duckdb
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.cli.main import main
from laminar.hosting.kubernetes import API_HOST, INDEX
from tests.hosting.clusters import missing
from tests.hosts import lan
from tests.hosts.processes import SOURCES
from tests.wiring import TEST_LIMIT_S

EXAMPLE = Path(__file__).parents[2] / "examples" / "kubernetes" / "node.yaml"


@pytest.fixture
def manifest(capsys):
    """Prints one, as users do, and reads it."""

    def make(*arguments):
        import yaml

        assert main(["manifest", *arguments]) == 0
        return list(yaml.safe_load_all(capsys.readouterr().out))

    return make


def check(resources):
    """Unknown fields are errors as well."""
    import kubernetes_validate

    for resource in resources:
        kubernetes_validate.validate(resource, kubernetes_validate.latest_version(), strict=True)


@missing("kubernetes")
def test_manifests_are_valid(manifest):
    import yaml

    shuffle = ["shuffle", "/lake/a 'b'", '--by="x, y"', "--out=/lake/out", "--workers=3"]
    check(manifest("--volume=lake:/lake", "--volume=more:/more", *shuffle))
    check(manifest("--volume=lake:/lake", "run", "job.py", "--store=/lake/state", "--workers=2"))
    check(yaml.safe_load_all(EXAMPLE.read_text()))


@missing("kubernetes")
def test_pods_get_credentials_for_buckets(manifest):
    shuffle = ["shuffle", "s3://b/in", "--by=id", "--out=s3://b/out", "--workers=2"]
    *_, job = manifest("--env-secret=aws", "--service-account=lake", *shuffle)
    check([job])
    pod = job["spec"]["template"]["spec"]
    assert pod["serviceAccountName"] == "lake"
    assert pod["containers"][0]["envFrom"] == [{"secretRef": {"name": "aws"}}]


@missing("kubernetes")
def test_the_key_is_in_the_secret_only(manifest):
    secret, *others = manifest("--volume=lake:/lake", "run", "a.py", "--store=/lake", "--workers=2")
    assert secret["kind"] == "Secret"
    assert secret["stringData"]["keys"] not in json.dumps(others)


@pytest.mark.parametrize(
    ("arguments", "why"),
    [
        (["shuffle", "in", "--by=id", "--out=/lake/out", "--workers=2"], "--volume CLAIM:PATH"),
        (["--volume=lake:/lake", "shuffle", "in", "--by=id", "--out=/lake/out"], "--workers N"),
        (["shuffle", "s3://b/in", "--out=s3://b/out", "--workers=2"], "--by"),
        (["--name=My_Job", "run", "job.py", "--store=s3://b/state", "--workers=2"], "--name"),
        (["--volume=lake", "run", "job.py", "--store=/lake", "--workers=2"], "CLAIM:/PATH"),
        (["run", "job.py", "--store=s3://b/state", "--workers=2", "--on=ray"], "leave --on out"),
    ],
)
def test_what_pods_cannot_run_is_refused(arguments, why, capsys):
    assert main(["manifest", *arguments]) == 2
    printed = capsys.readouterr()
    assert not printed.out
    assert why in printed.err


@lan.missing
@missing("kubernetes")
def test_pods_do_the_job(manifest, tmp_path):
    """As processes on hosts of their own, whose names are those of the pods."""
    rows = pa.table({"id": pa.array(range(100_000)), "text": ["some text"] * 100_000})
    pq.write_table(rows, tmp_path / "in.parquet", row_group_size=5_000)
    shuffle = ["shuffle", f"{tmp_path}/in.parquet", "--by=id", f"--out={tmp_path}/out"]
    secret, _, job = manifest("--name=lan", f"--volume=lake:{tmp_path}", *shuffle, "--workers=2")
    laminar = (sys.executable, "-m", "laminar.cli")
    container = job["spec"]["template"]["spec"]["containers"][0]
    keys = tmp_path / "secret"
    keys.write_text(secret["stringData"]["keys"])
    keys.chmod(0o400)
    environment = {each["name"]: str(keys) for each in container["env"]}
    with lan.Lan("lan-0", "lan-1") as hosts, ExitStack() as stack:
        environment |= {API_HOST: hosts.ip("lan-1"), "PYTHONPATH": SOURCES}
        pods = [
            stack.enter_context(
                subprocess.Popen(
                    [*hosts.inside(f"lan-{index}"), *laminar, *container["command"][1:]],
                    env={**os.environ, **environment, INDEX: str(index)},
                    stderr=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    text=True,
                )
            )
            for index in (1, 0)
        ]
        for pod in pods:
            printed, said = pod.communicate(timeout=TEST_LIMIT_S)
            assert pod.returncode == 0, said
    assert "100,000 rows in 16 partitions" in printed
    assert "on the wire between 2 workers" in printed
    found = f"select id from '{tmp_path}/out/*.parquet'"
    wanted = f"select id from '{tmp_path}/in.parquet'"
    assert duckdb.sql(f"{wanted} except all {found}").fetchall() == []
