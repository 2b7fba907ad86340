"""Manifests are valid for Kubernetes, and their pods run the job."""

import json
import os
import re
import signal
import subprocess
import sys
import threading
from contextlib import ExitStack
from pathlib import Path

import duckdb
import psutil
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.admin.middleware import OPEN_PATHS
from laminar.batch.request.sizing import Sizing
from laminar.batch.scheduling.scheduler import Scheduler
from laminar.cli.main import main
from laminar.hosting.agents.agent import Ticket
from laminar.hosting.clusters import kubernetes
from laminar.hosting.clusters.kubernetes import API_HOST, INDEX, KEYS_FILE
from laminar.io.naming import MANIFEST
from tests.flow.killing import JOB, KilledJob
from tests.hosting.gated_jobs import TOTALS
from tests.hosting.running_clusters import kill_all, missing, wait_for
from tests.hosts import lan
from tests.hosts.processes import SOURCES
from tests.wiring import TEST_LIMIT_S, free_addr

EXAMPLE = Path(__file__).parents[3] / "examples" / "kubernetes" / "node.yaml"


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
    query = ["map", "--input=t=/lake/t", "--by=t=id", "--sql=from t", "--out=/lake/out"]
    check(manifest("--volume=lake:/lake", *query, "--workers=2"))
    check(yaml.safe_load_all(EXAMPLE.read_text()))


@missing("kubernetes")
def test_the_example_probes_an_open_route_and_gives_commands_the_key():
    import yaml

    *_, nodes = yaml.safe_load_all(EXAMPLE.read_text())
    (container,) = nodes["spec"]["template"]["spec"]["containers"]
    assert container["readinessProbe"]["httpGet"]["path"] in OPEN_PATHS
    keys = container["volumeMounts"][0]["mountPath"] + "/keys"
    assert {"name": "LAMINAR_KEYS_FILE", "value": keys} in container["env"]


@missing("kubernetes")
def test_pods_get_credentials_for_buckets(manifest):
    shuffle = ["shuffle", "s3://b/in", "--by=id", "--out=s3://b/out", "--workers=2"]
    *_, job = manifest("--env-secret=aws", "--service-account=lake", *shuffle)
    check([job])
    pod = job["spec"]["template"]["spec"]
    assert pod["serviceAccountName"] == "lake"
    assert pod["containers"][0]["envFrom"] == [{"secretRef": {"name": "aws"}}]


@missing("kubernetes")
@pytest.mark.parametrize(("options", "cpus"), [([], "1"), (["--threads=3"], "3")])
def test_pods_request_the_threads_of_their_worker(manifest, options, cpus):
    *_, job = manifest("shuffle", "s3://b/in", "--by=id", "--out=s3://b/o", "--workers=2", *options)
    (container,) = job["spec"]["template"]["spec"]["containers"]
    assert container["resources"]["requests"]["cpu"] == cpus


@missing("kubernetes")
def test_pods_have_time_and_disk_for_a_hand_over_and_map_resumes(manifest):
    query = ["map", "--input=t=s3://b/t", "--by=t=id", "--sql=from t", "--out=s3://b/o"]
    *_, job = manifest("--scratch=50GiB", *query, "--workers=2")
    pod = job["spec"]["template"]["spec"]
    [container], scratch = pod["containers"], pod["volumes"][-1]
    assert (pod["terminationGracePeriodSeconds"], scratch["emptyDir"]) == (120, {})
    assert {"name": scratch["name"], "mountPath": "/var/tmp"} in container["volumeMounts"]
    assert container["resources"]["requests"]["ephemeral-storage"] == str(50 << 30)
    assert "--resume" in container["command"]


def test_the_first_pod_runs_one_agent_however_many_others_are_lost(tmp_path, monkeypatch):
    assert main(["keys", "new", str(tmp_path / "keys")]) == 0
    monkeypatch.setenv(KEYS_FILE, str(tmp_path / "keys"))
    monkeypatch.setenv(API_HOST, "127.0.0.1")
    cluster, started = kubernetes.KubernetesCluster(Sizing(4).on_cluster), []
    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", lambda thread: started.append(thread.name))
        for number in range(9):
            cluster.launch(Ticket(f"agent-{number}", "", ""))
    assert len(started) == 1


@missing("kubernetes")
def test_the_first_pod_listens_within_the_ports(manifest):
    *_, job = manifest("run", "a.py", "--store=s3://b/s", "--workers=2", "--ports=9000-9100")
    (container,) = job["spec"]["template"]["spec"]["containers"]
    assert container["command"][-2:] == ["--advertise", "laminar-0.laminar:9000"]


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
        (["--user=app", "run", "job.py", "--store=s3://b/state", "--workers=2"], "numeric UID"),
        (["--volume=a:/lake", "run", "job.py", "--store=/lake2", "--workers=2"], "/lake2"),
        (["--volume=lake", "run", "job.py", "--store=/lake", "--workers=2"], "CLAIM:/PATH"),
        (["run", "job.py", "--store=s3://b/state", "--workers=2", "--on=ray"], "omit --on"),
    ],
)
def test_a_command_that_pods_cannot_run_is_refused(arguments, why, capsys):
    assert main(["manifest", *arguments]) == 2
    printed = capsys.readouterr()
    assert not printed.out
    assert why in printed.err


@pytest.fixture
def pods(manifest, tmp_path):
    """Applies a command's manifest for two pods; returns a function that starts one by index.

    They are processes on hosts of their own, whose names are those of the pods.
    """

    def apply(*command):
        secret, _, job = manifest(
            "--name=lan", f"--volume=lake:{tmp_path}", *command, "--workers=2"
        )
        laminar = (sys.executable, "-m", "laminar.cli")
        container = job["spec"]["template"]["spec"]["containers"][0]
        # As the kubelet does:
        words = [word.replace("$$", "$") for word in container["command"][1:]]
        keys = tmp_path / "secret"
        keys.write_text(secret["stringData"]["keys"])
        keys.chmod(0o400)
        environment = {each["name"]: str(keys) for each in container["env"]}
        environment |= {API_HOST: hosts.ip("lan-1"), "PYTHONPATH": SOURCES}

        def start(index):
            pod = subprocess.Popen(
                [*hosts.inside(f"lan-{index}"), *laminar, *words],
                env={**os.environ, **environment, INDEX: str(index)},
                stderr=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
            )
            stack.enter_context(pod)
            stack.callback(kill_all, psutil.Process(pod.pid))
            return pod

        return start

    with lan.Lan("lan-0", "lan-1") as hosts, ExitStack() as stack:
        yield apply


def finish(*pods):
    """Wait for the pods to succeed; return their output."""
    output = ""
    for pod in pods:
        output += "".join(pod.communicate(timeout=3 * TEST_LIMIT_S))
        assert pod.returncode == 0, output
    return output


def shuffle_of(folder, rows):
    """Write an input; the command that shuffles it."""
    table = pa.table({"id": pa.array(range(rows)), "text": pa.repeat("some text", rows)})
    pq.write_table(table, folder / "in.parquet", row_group_size=5_000)
    return ["shuffle", f"{folder}/in.parquet", "--by=id", f"--out={folder}/out"]


def check_output(folder, rows):
    query = f"select count(*), count(distinct id), max(id) + 1 from '{folder}/out/*.parquet'"
    assert duckdb.sql(query).fetchall() == [(rows, rows, rows)]


@lan.missing
@missing("kubernetes")
def test_pods_run_a_shuffle(pods, tmp_path):
    start = pods(*shuffle_of(tmp_path, 100_000))
    other = start(1)
    printed = finish(start(0), other)
    assert "100,000 rows in 16 partitions" in printed
    assert "on the wire between 2 workers" in printed
    check_output(tmp_path, 100_000)


@lan.missing
@missing("kubernetes")
def test_a_replaced_first_pod_restarts_a_shuffle(pods, tmp_path):
    start = pods(*shuffle_of(tmp_path, 10_000))
    first = start(0)  # waits for the other pod
    wait_for(lambda: list(tmp_path.glob(".out.*")))
    kill_all(psutil.Process(first.pid))
    first.wait()
    assert "between 2 workers" in finish(start(0), start(1))
    check_output(tmp_path, 10_000)


@lan.missing
@missing("kubernetes")
def test_a_shuffle_with_a_pod_that_never_starts_ends_at_the_deadline(pods, tmp_path):
    first = pods(*shuffle_of(tmp_path, 10_000), "--capacity-timeout=3")(0)
    _, stderr = first.communicate(timeout=TEST_LIMIT_S)
    assert first.returncode == 1
    *before, error = stderr.splitlines()
    assert any("of 2 workers have connected" in line for line in before)
    assert re.search("of 2 workers have connected.*waited 3 s: see --capacity-timeout", error)
    assert not (tmp_path / "out").exists()


@lan.missing
@missing("kubernetes")
@pytest.mark.parametrize("command", [["sql"], ["map", "--by=t=id", "--sql"]], ids=["sql", "map"])
def test_a_query_runs_without_a_pod_that_never_starts(pods, tmp_path, command):
    _, file, _, out = shuffle_of(tmp_path, 10_000)
    sql = "select id from t\nwhere text = $$some text$$ group by id"
    finish(pods(*command, sql, f"--input=t={file}", out)(0))
    check_output(tmp_path, 10_000)


@missing("kubernetes")
def test_a_late_pod_is_used_and_leaves_in_order_at_sigterm(jobs, tmp_path, monkeypatch):
    is_draining, drain = threading.Event(), Scheduler.worker_draining
    monkeypatch.setattr(Scheduler, "worker_draining", lambda *it: drain(*it) or is_draining.set())
    keys = tmp_path / "keys"
    assert main(["keys", "new", str(keys)]) == 0
    for name, value in {KEYS_FILE: str(keys), API_HOST: "127.0.0.1", INDEX: "0"}.items():
        monkeypatch.setenv(name, value)
    on = {"on": "kubernetes", "advertise": free_addr(), "workers": 2}
    command = [sys.executable, "-c", f"import laminar; laminar.Context(**{on})"]
    with jobs.running("sql", **on) as job, ExitStack() as stack:
        (first,) = jobs.waiting(1)
        pod = stack.enter_context(psutil.Popen(command, env={**os.environ, INDEX: "1"}))
        stack.callback(kill_all, pod)
        (second,) = set(jobs.waiting(2)) - {first}
        pod.terminate()
        assert is_draining.wait(TEST_LIMIT_S)
        jobs.let_pass(second)
        jobs.wait_until_lost(second)
        assert pod.wait(TEST_LIMIT_S) == 128 + signal.SIGTERM
    assert jobs.result() == TOTALS
    assert job.result().retries == 0
    assert any("received SIGTERM, and has handed over" in note for note in job.result().notes)


@pytest.mark.nightly
@pytest.mark.timeout(300)
@lan.missing
@missing("kubernetes")
def test_the_next_first_pod_resumes_a_shuffle(pods, tmp_path):
    start = pods(*shuffle_of(tmp_path, 5_000_000), "--save-every=0.05", "--memory-limit=64MiB")
    other, first = start(1), start(0)
    wait_for(lambda: list(tmp_path.glob(f".out.*/{MANIFEST}")))
    kill_all(psutil.Process(first.pid))
    first.wait()
    assert "resumed: " in finish(start(0), other)
    check_output(tmp_path, 5_000_000)


@pytest.mark.nightly
@pytest.mark.timeout(300)
@lan.missing
@missing("kubernetes")
def test_pods_run_a_streaming_job_and_the_next_first_pod_resumes_it(pods, tmp_path, monkeypatch):
    job = KilledJob(tmp_path, rows=100_000)
    monkeypatch.setenv("KILLED_JOB", str(tmp_path))
    start = pods("run", str(JOB), f"--store={tmp_path}/state", "--checkpoint-every=0.2")
    with monkeypatch.context() as patch:
        patch.setenv("KILLED_JOB_PAUSE_S", "0.5")  # the first pod 0 does not get to the end
        start(1)
        first = start(0)
    published = wait_for(lambda: len(job.workers()) == 2 and {*tmp_path.glob("out/*.parquet")})
    kill_all(psutil.Process(first.pid))
    first.wait()
    finish(start(0))  # Kubernetes ends the others then
    assert published < {*tmp_path.glob("out/*.parquet")}
    assert job.difference() == (0, 0)
