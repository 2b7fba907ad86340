"""Real clusters of Ray and Dask on this machine, of two node processes that can be killed."""

import importlib.util
import subprocess
import sys
import time
from contextlib import ExitStack, suppress
from pathlib import Path

import psutil
import pytest

from benchmarks.namespace import is_isolated
from laminar.hosting.cores import one_per_core
from tests.wiring import free_addr

START_LIMIT_S = 60

PACKAGES = {"dask": "distributed", "kubernetes": "kubernetes_validate", "ray": "ray"}


def missing(kind):
    """Skips tests where the package of ``kind`` is not installed."""
    return pytest.mark.skipif(
        importlib.util.find_spec(PACKAGES[kind]) is None,
        reason=f"NOT TESTED ON {kind}: it is not installed here (make test-clusters)",
    )


class _Servers:
    """Server processes that are killed, with their descendants, at the end of the block."""

    def __init__(self, folder: Path, cpus: int = 1) -> None:
        self.cpus = cpus
        """CPUs per node."""
        self.folder = folder
        self._stack = ExitStack()
        self._started = []

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._stack.close()

    def workers(self):
        """The job's worker processes on all nodes."""
        found = []
        for root in self._started:
            with suppress(psutil.NoSuchProcess):
                found += root.children(recursive=True)
        return [process for process in found if _is_worker(process)]

    def start(self, *command, **options):
        """Start ``python …``."""
        log = self._stack.enter_context((self.folder / "log").open("ab"))
        process = psutil.Popen(
            [sys.executable, *command], stderr=log, cwd=self.folder, text=True, **options
        )
        self._stack.callback(process.wait)
        self._stack.callback(kill_all, process)
        self._started.append(process)
        return process


def _is_worker(process):
    with suppress(psutil.NoSuchProcess):
        return not {"laminar.repartition", "laminar.batch", "laminar.flow"}.isdisjoint(
            process.cmdline()
        )
    return False


def _read_logs(folder):
    return " ".join(
        path.read_text(errors="replace") for path in folder.glob("*log*") if path.is_file()
    )


def kill_all(process):
    """Kill a process and its descendants."""
    with suppress(psutil.NoSuchProcess):
        for each in (process, *process.children(recursive=True)):
            with suppress(psutil.NoSuchProcess):
                each.kill()


def wait_for(condition):
    end = time.monotonic() + START_LIMIT_S
    while not (found := condition()):
        assert time.monotonic() < end
        time.sleep(0.05)
    return found


class DaskServers(_Servers):
    """A scheduler and two Dask workers."""

    on = "dask"

    def __enter__(self):
        from distributed import Client

        scheduler = ["-m", "distributed.cli.dask_scheduler", "--host", "127.0.0.1", "--port", "0"]
        file = self.folder / "scheduler.json"
        self.scheduler = self.start(*scheduler, "--no-dashboard", "--scheduler-file", str(file))
        wait_for(file.exists)
        self._client = self._stack.enter_context(
            Client(scheduler_file=str(file), set_as_default=False)
        )
        self.address = self._client.scheduler.address
        self.nodes = [self._node() for _ in range(2)]
        self._client.wait_for_workers(2)
        return self

    def _node(self):
        return self.start(
            *("-m", "distributed.cli.dask_worker", self.address, "--nthreads", str(self.cpus)),
            *("--no-dashboard", "--no-nanny", "--local-directory", str(self.folder)),
        )

    def connect(self, sizer=None):
        """Connect as a job does."""
        from laminar.hosting.dask_cluster import DaskCluster

        return DaskCluster(self.address, sizer or one_per_core(1))

    def task_details_and_logs(self):
        """The task details that the cluster exposes, and its logs."""

        def tasks(dask_scheduler):
            return [
                f"{task} {task.run_spec} {task.exception_text}"
                for task in dask_scheduler.tasks.values()
            ]

        return f"{self._client.run_on_scheduler(tasks)} {_read_logs(self.folder)}"

    def kill_node(self, number):
        """Simulate a machine failure."""
        self.nodes[number].kill()

    def restore_nodes(self):
        """Replace killed nodes."""
        self.nodes = [node if node.poll() is None else self._node() for node in self.nodes]
        wait_for(lambda: len(self._client.scheduler_info(n_workers=-1)["workers"]) == 2)


RAY = """
import sys
from ray.cluster_utils import Cluster
head = {"num_cpus": int(sys.argv[2]), "include_dashboard": True, "dashboard_port": 0}
head["dashboard_agent_listen_port"] = int(sys.argv[1])
cluster = Cluster(initialize_head=True, head_node_args=head)
nodes = []
for line in sys.stdin:
    if nodes and line == "replace\\n":
        cluster.remove_node(nodes.pop(), allow_graceful=False)
    nodes.append(cluster.add_node(num_cpus=int(sys.argv[2])))
    cluster.wait_for_nodes()
    raylet = nodes[0].all_processes["raylet"][0].process.pid
    head = cluster.head_node
    print("node", raylet, cluster.address, head.webui_url, head.get_logs_dir_path(), flush=True)
cluster.shutdown()
"""


class RayServers(_Servers):
    """A head, and another node."""

    on = "ray"

    def __enter__(self):
        if not is_isolated():  # Ray queries cloud metadata addresses even without usage statistics
            pytest.skip("NOT TESTED ON ray: it needs a network namespace (make test-clusters)")
        environment = self._stack.enter_context(pytest.MonkeyPatch.context())
        environment.setenv("RAY_USAGE_STATS_ENABLED", "0")
        # Despite its name, this makes Ray use the loopback address on every platform.
        environment.setenv("RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER", "0")
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        self._driver = self.start(
            "-c", RAY, free_addr().rpartition(":")[2], str(self.cpus), **pipes
        )
        self._stack.callback(self._shut_down)
        self._send_command("add")
        return self

    def _shut_down(self):
        self._driver.stdin.close()
        with suppress(psutil.TimeoutExpired):
            self._driver.wait(START_LIMIT_S)
        self._driver.stdout.close()

    def _send_command(self, command):
        self._driver.stdin.write(f"{command}\n")
        self._driver.stdin.flush()
        for line in self._driver.stdout:
            if line.startswith("node "):
                _, pid, self.address, self.dashboard, self._logs = line.split()
                self._raylet = psutil.Process(int(pid))
                return
        self._stack.close()
        pytest.fail(f"Ray did not start: {_read_logs(self.folder)}")

    def connect(self, sizer=None):
        """Connect as a job does."""
        from laminar.hosting.ray_cluster import RayCluster

        return RayCluster(self.address, sizer or one_per_core(1))

    def task_details_and_logs(self):
        """The task details that the cluster exposes, and its logs."""
        from ray.util.state import list_actors, list_tasks

        where = {"address": f"http://{self.dashboard}", "detail": True}
        return f"{list_actors(**where)} {list_tasks(**where)} {_read_logs(Path(self._logs))}"

    def kill_node(self, _):
        """Simulate a machine failure; never of the head, which Ray cannot lose."""
        kill_all(self._raylet)

    def restore_nodes(self):
        """Replace killed nodes."""
        if not self._raylet.is_running() or self._raylet.status() == psutil.STATUS_ZOMBIE:
            self._send_command("replace")


KINDS = {"ray": RayServers, "dask": DaskServers}
