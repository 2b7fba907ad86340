"""Remote workers, whose agents a cluster of plain processes starts."""

import signal
import subprocess
import sys
from contextlib import aclosing, asynccontextmanager
from pathlib import Path

import anyio
import psutil
import pytest

from laminar import map_partitions, run_shuffle
from laminar.errors import ConfigError, WorkerError
from laminar.hosting.agents import remote
from laminar.hosting.agents.agent import new_agent
from laminar.hosting.agents.capacity import MACHINE_LOST, Review
from laminar.hosting.agents.conversation import with_roles
from laminar.hosting.agents.remote import RemoteHost
from laminar.hosting.links.network import NetworkOptions
from laminar.hosting.local import environment
from laminar.net.link_failure import LinkEnds, Symptom
from tests.hosting.processes import POD, PROGRAM, ProcessCluster
from tests.wiring import TEST_LIMIT_S, eventually, limited

ROOT = Path(__file__).parents[3]

NO_OUTAGES = NetworkOptions(reconnect_timeout_s=0.01)

ECHO = "import sys; [print(line, end='', flush=True) for line in list(sys.stdin)[1:]]"


@pytest.fixture
def anyio_backend():
    return "asyncio"


@pytest.fixture
def module(tmp_path, monkeypatch):
    """Makes a module that processes can run."""
    monkeypatch.setenv("PYTHONPATH", str(tmp_path))

    def write(code):
        (tmp_path / "a_worker.py").write_text(code)
        return "a_worker"

    return write


@asynccontextmanager
async def started(host, module):
    """A worker, for as long as the block."""
    async with aclosing(await host.start("worker 0", module)) as process:
        yield process


async def follow(process):
    """The process's output lines and exit reason."""
    output = []
    code = await process.follow(lambda line: output.append(line.decode()))
    return output, process.exit_reason(code)


@pytest.mark.slow
@limited
async def test_a_remote_process_relays_input_output_and_exit_status(module):
    name = module(ECHO)
    async with RemoteHost(ProcessCluster(1)) as host, started(host, name) as process:
        lines = ["x" * 200_000, "and more"]
        await process.write("\n".join(lines).encode())
        await process.close_input()
        output, exit_reason = await follow(process)
        assert output == [lines[0]]  # the last line has no newline
        assert exit_reason.endswith("exited with code 0")
        assert f"(pid {process.pid} on " in exit_reason


@pytest.mark.parametrize(
    "run", [run_shuffle, lambda data, **how: map_partitions(lambda a: a, {"a": data}, **how)]
)
def test_a_refused_job_releases_the_cluster(run, monkeypatch):
    cluster, closed = ProcessCluster(100), []
    monkeypatch.setattr(cluster, "close", lambda: closed.append(True))
    module = sys.modules["laminar.batch.request.hosts"]
    monkeypatch.setattr(module, "cluster_host", lambda *_, **__: RemoteHost(cluster))
    with pytest.raises(ConfigError, match="on 100 workers"):
        run("in/", by="k", out="out/", on="ray", memory_limit_bytes=64 << 20)
    assert closed == [True]


@pytest.mark.slow
@limited
@pytest.mark.fresh_processes
async def test_the_key_is_in_no_command_line_environment_or_text(module):
    name = module("import time; time.sleep(60)")
    cluster = ProcessCluster(1)
    async with RemoteHost(cluster) as host, started(host, name) as process:
        await eventually(lambda: process.pid)
        for one in (psutil.Process(process.pid), psutil.Process(process.pid).parent()):
            assert host.network.key not in f"{one.cmdline()} {one.environ()}"
    assert host.network.key not in f"{cluster.tickets} {host.network}"
    assert host.network.key == cluster.tickets[0].key


@pytest.mark.slow
@limited
async def test_an_agent_runs_the_next_process_when_one_was_killed(module):
    name = module("import sys; print('here', flush=True); sys.stdin.read()")
    cluster = ProcessCluster(1)
    async with RemoteHost(cluster) as host:
        for _ in range(2):
            async with started(host, name) as process:
                async with anyio.create_task_group() as tasks:
                    tasks.start_soon(_kill_once_started, process)
                    _, exit_reason = await follow(process)
                assert exit_reason.endswith("was in the way")
        assert len(cluster.agents) == 1


async def _kill_once_started(process):
    await eventually(lambda: process.pid)
    process.kill("was in the way")


@pytest.mark.slow
@limited
async def test_a_process_ends_with_its_agent_and_the_next_one_gets_another(module):
    name = module("import sys; print('here', flush=True); sys.stdin.read()")
    cluster = ProcessCluster(1)
    async with RemoteHost(cluster) as host, started(host, name) as process:
        await eventually(lambda: process.pid)
        worker = psutil.Process(process.pid)
        next(iter(cluster.agents.values())).kill()
        _, exit_reason = await follow(process)
        assert "was lost" in exit_reason
        await eventually(lambda: not worker.is_running())
        async with started(host, name) as replacement:
            await eventually(lambda: replacement.pid)
        assert len(cluster.agents) == 2


UNTIL_SIGTERM = """
import signal, sys
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM])
print("ready", flush=True)
signal.sigwait([signal.SIGTERM])
print("draining", flush=True)
sys.stdin.read()
"""


@pytest.mark.slow
@limited
async def test_an_agent_forwards_sigterm_and_leaves_after_its_worker(module):
    name, cluster, lines = module(UNTIL_SIGTERM), ProcessCluster(1, POD), []
    cluster.ended = dict  # as on Kubernetes
    async with RemoteHost(cluster) as host, started(host, name) as process:
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(process.follow, lines.append)
            await eventually(lambda: lines == [b"ready"])
            (pod,) = cluster.agents.values()
            pod.terminate()
            await eventually(lambda: lines == [b"ready", b"draining"])
            await process.close_input()
        assert process.is_machine_lost
        assert process.exit_reason(0).endswith("disconnected")
    assert pod.returncode == 128 + signal.SIGTERM


@pytest.mark.slow
@limited
async def test_an_unresponsive_agent_is_replaced(module, monkeypatch):
    monkeypatch.setattr(remote, "KILL_MAX_S", 0.1)
    name = module("import sys; sys.stdin.read()")
    cluster = ProcessCluster(1)
    async with RemoteHost(cluster) as host, started(host, name) as process:
        await eventually(lambda: process.pid)
        (machine,) = cluster.agents.values()
        machine.send_signal(signal.SIGSTOP)
        try:
            process.kill("has said nothing for 40 s")
            _, exit_reason = await follow(process)
            assert exit_reason.endswith("has said nothing for 40 s")
            async with started(host, name) as replacement:
                await eventually(lambda: replacement.pid)
            assert len(cluster.agents) == 2
        finally:
            machine.kill()


@pytest.mark.slow
@limited
async def test_a_broken_connection_loses_no_output(module):
    name = module("import time, sys\nfor n in range(200): print(n, flush=True); time.sleep(0.005)")
    async with RemoteHost(ProcessCluster(1)) as host, started(host, name) as process:
        broken = 0

        def on_line(line):
            nonlocal broken
            if int(line) % 50 == 25:
                for connection in host._bus._connections.values():
                    connection.abort()
                    broken += 1
            lines.append(int(line))

        lines = []
        assert await process.follow(on_line) == 0
        assert lines == list(range(200))
        assert broken


@pytest.mark.slow
@limited
async def test_an_agent_does_not_follow_a_new_driver_at_the_same_address(module):
    name = module("import sys; sys.stdin.read()")
    cluster = ProcessCluster(
        1, f"from laminar.hosting.agents import outages\noutages.REJECTED_MAX_S = 1{PROGRAM}"
    )
    async with RemoteHost(cluster) as host, started(host, name) as process:
        await eventually(lambda: process.pid)
        host._bus._incarnation += 1
        for connection in host._bus._connections.values():
            connection.abort()
        _, exit_reason = await follow(process)
        assert "lost its connection to the driver" in exit_reason


JOB = """
import anyio
from laminar.hosting.agents.remote import RemoteHost
from tests.hosting.processes import PROGRAM, ProcessCluster

async def main():
    short_timeout = "from laminar.hosting.agents import outages\\noutages.REJECTED_MAX_S = 0.2"
    cluster = ProcessCluster(1, short_timeout + PROGRAM)
    async with RemoteHost(cluster) as host:
        process = await host.start("worker 0", "a_worker")
        await process.follow(lambda line: print(process.pid, flush=True))

anyio.run(main)
"""


@pytest.mark.slow
def test_no_worker_outlives_a_job_that_is_killed(module):
    module("import sys; print('here', flush=True); sys.stdin.read()")
    env = {**environment(), "PYTHONPATH": f"{ROOT}:{environment()['PYTHONPATH']}"}
    with subprocess.Popen([sys.executable, "-c", JOB], stdout=subprocess.PIPE, env=env) as job:
        worker = psutil.Process(int(job.stdout.readline()))
        job.kill()
    psutil.wait_procs([worker], TEST_LIMIT_S)
    assert not worker.is_running()


def leaves(error):
    if isinstance(error, BaseExceptionGroup):
        return [leaf for inner in error.exceptions for leaf in leaves(inner)]
    return [error]


@pytest.mark.parametrize("symptom", Symptom)
def test_link_failures_name_roles_instead_of_node_ids(symptom):
    def described(source, target):
        return LinkEnds(source, target, "job.job-0:9000", "TCP", "10.0.0.2").describe(symptom)

    assert with_roles(described(new_agent(), "job")) == described("a worker", "the driver")


async def _failure_of(cluster, **options):
    """The error that ends a block which waits for its worker."""
    with pytest.RaisesGroup(WorkerError, flatten_subgroups=True) as raised:
        async with RemoteHost(cluster, **options) as host, started(host, "a_worker"):
            await anyio.sleep_forever()
    (reason,) = leaves(raised.value)
    return str(reason)


@pytest.mark.slow
@limited
async def test_workers_of_another_version_are_refused():
    program = f"import laminar\nlaminar.__version__ = '0.0.7'\n{PROGRAM}"
    reason = await _failure_of(ProcessCluster(1, program))
    assert "has Laminar 0.0.7 on Python" in reason
    assert reason.endswith("install the same versions on both")


@limited
@pytest.mark.slow
async def test_agents_that_cannot_connect_fail_the_job_with_their_reason():
    options = NetworkOptions(reconnect_timeout_s=0.3)
    reason = await _failure_of(
        ProcessCluster(1), advertise="no-such-host.invalid:0", options=options
    )
    assert "workers cannot start" in reason
    assert "no-such-host.invalid" in reason


@pytest.mark.sampled
@limited
@pytest.mark.parametrize("encryption", [True, False])
@pytest.mark.slow
async def test_agents_with_other_encryption_settings_are_refused(encryption):
    program = PROGRAM.replace(
        "agent.run(pickle.load(sys.stdin.buffer))",
        "from laminar.hosting.agents import outages\n"
        "ticket, outages.REJECTED_MAX_S = pickle.load(sys.stdin.buffer), 0.2\n"
        f"ticket.options['encryption'] = {not encryption}\n"
        "agent.run(ticket)",
    )
    reason = await _failure_of(
        ProcessCluster(1, program), options=NetworkOptions(encryption=encryption)
    )
    assert reason.endswith("turn encryption off for all of the job's processes or for none")


@limited
async def test_a_cluster_that_starts_nothing_ends_the_job():
    cluster = ProcessCluster(1, "input()")
    cluster.start_max_s = 0.1
    cluster.ended = dict
    assert "no worker connected" in await _failure_of(cluster, options=NO_OUTAGES)


@limited
async def test_the_time_to_connect_begins_when_the_cluster_has_room(monkeypatch):
    monkeypatch.setattr(remote, "POLL_INTERVAL_S", 0.01)
    cluster, reviews = ProcessCluster(1), [Review("no room")] * 20
    cluster.start_max_s, cluster.launch = 0.05, id
    cluster.review = lambda _: reviews.pop() if reviews else Review()
    assert "no worker connected" in await _failure_of(cluster, options=NO_OUTAGES)
    assert not reviews


@limited
async def test_agents_that_are_lost_with_their_machines_are_launched_again(monkeypatch):
    monkeypatch.setattr(remote, "POLL_INTERVAL_S", 0.001)
    cluster = ProcessCluster(1)
    cluster.launch = cluster.tickets.append
    cluster.ended = lambda: {it.agent: f"{MACHINE_LOST} its node" for it in cluster.tickets}
    async with RemoteHost(cluster) as host, started(host, "a_worker"):
        await eventually(lambda: len(cluster.tickets) > remote.STARTUP_FAILURES_MAX)


@pytest.mark.slow
@limited
async def test_agents_of_another_protocol_version_are_refused():
    program = f"from laminar.hosting.links import network\nnetwork.WORKER_PROTOCOL = 99\n{PROGRAM}"
    assert "(worker protocol 99), but the driver" in await _failure_of(ProcessCluster(1, program))


@pytest.mark.slow
@limited
async def test_an_agent_reports_that_a_silent_process_runs(module):
    name = module("import time\nwhile True: time.sleep(0.005)")
    async with RemoteHost(ProcessCluster(1)) as host, started(host, name) as process:
        assert not process.has_run()
        await eventually(process.has_run)
