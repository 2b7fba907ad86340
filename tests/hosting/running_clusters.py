"""Real clusters of Ray and Dask on this machine, of two node processes that can be killed."""

import importlib.util
import os
import signal
import subprocess
import sys
import time
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import psutil
import pytest

from benchmarks.namespace import is_isolated
from laminar.hosting.cores import one_per_core
from tests.wiring import free_addr

START_LIMIT_S = 60

CPU_BYTES = 1 << 30
"""The memory of a node, per CPU."""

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
        self.nodes = []
        """The process of each node, which is the ancestor of its workers."""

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

    def node_of(self, pid):
        """The number of the node that runs a process."""
        ancestors = {pid, *(process.pid for process in psutil.Process(pid).parents())}
        return next(number for number, node in enumerate(self.nodes) if node.pid in ancestors)

    def remove_node(self, number):
        """Kill a node, and wait until the cluster has noticed."""
        self.kill_node(number)
        wait_for(lambda: self.live_nodes() == 1)

    @contextmanager
    def frozen(self, number):
        """Suspend all processes of a node."""
        processes = [self.nodes[number], *self.nodes[number].children(recursive=True)]
        _signal_all(processes, signal.SIGSTOP)
        try:
            yield
        finally:
            self.kill_node(number)
            _signal_all(processes, signal.SIGKILL)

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
        _signal_all((process, *process.children(recursive=True)), signal.SIGKILL)


def _signal_all(processes, number):
    for each in processes:
        with suppress(psutil.NoSuchProcess):
            each.send_signal(number)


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
        scheduler += ["--dashboard-address", "127.0.0.1:0"]  # its HTTP server starts regardless
        file = self.folder / "scheduler.json"
        self.scheduler = self.start(*scheduler, "--no-dashboard", "--scheduler-file", str(file))
        wait_for(file.exists)
        self._client = self._stack.enter_context(
            Client(scheduler_file=str(file), set_as_default=False)
        )
        self.address = self._client.scheduler.address
        self.nodes = [self._node(number) for number in range(2)]
        self._client.wait_for_workers(2)
        return self

    def _node(self, number):
        return self.start(
            *("-m", "distributed.cli.dask_worker", self.address, "--nthreads", str(self.cpus)),
            *("--no-dashboard", "--no-nanny", "--local-directory", str(self.folder)),
            *("--memory-limit", str(self.cpus * CPU_BYTES)),
            *("--resources", f"GPU={2 * number}"),
        )

    def free_gpus(self):
        """Node 1 has two logical ones."""
        free = self._client.run(lambda dask_worker: dask_worker.state.available_resources["GPU"])
        return sum(free.values())

    def connect(self, sizer=None):
        """Connect as a job does."""
        from laminar.hosting.clusters.dask_cluster import DaskCluster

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
        self.nodes[number].wait()

    def restore_nodes(self):
        """Replace killed nodes."""
        alive = [node for node in self.nodes if node.poll() is None]
        wait_for(lambda: self.live_nodes() == len(alive))
        self.nodes = [node if node in alive else self._node(n) for n, node in enumerate(self.nodes)]
        wait_for(lambda: self.live_nodes() == 2)

    def give_notice(self, number):
        """Retire a Dask worker, as an adaptive cluster does."""
        names = {pid: name for name, pid in self._client.run(os.getpid).items()}
        self._client.retire_workers([names[self.nodes[number].pid]])

    def live_nodes(self):
        return len(self._workers())

    def _workers(self):
        return self._client.scheduler_info(n_workers=-1)["workers"]

    def wants_to_grow(self):
        """What an adaptive cluster would conclude."""
        return self._client.sync(self._client.scheduler.adaptive_target) > self.live_nodes()

    @contextmanager
    def paused(self, number):
        """A Dask worker starts no task while its memory is above a share of its limit."""
        name = sorted(self._workers())[number]

        def pause_at(share, status):
            def change(dask_worker):
                dask_worker.memory_manager.memory_pause_fraction = share

            self._client.run(change, workers=[name])
            wait_for(lambda: self._workers()[name]["status"] == status)

        pause_at(0.001, "paused")
        try:
            yield
        finally:
            pause_at(0.8, "running")


RAY = """
import sys
from ray.cluster_utils import Cluster
port, cpus, memory = map(int, sys.argv[1:])
head = {"num_cpus": 0, "include_dashboard": True, "dashboard_port": 0}
head["dashboard_agent_listen_port"] = port
head["_system_config"] = {"health_check_initial_delay_ms": 0, "health_check_period_ms": 200}
cluster = Cluster(initialize_head=True, head_node_args=head)
nodes = {}
for number in sys.stdin:
    if number in nodes:
        cluster.remove_node(nodes[number], allow_graceful=False)
    nodes[number] = cluster.add_node(num_cpus=cpus, num_gpus=2 * int(number), memory=memory)
    raylet = nodes[number].all_processes["raylet"][0].process.pid
    head = cluster.head_node
    print("node", raylet, cluster.address, head.webui_url, head.get_logs_dir_path(), flush=True)
cluster.shutdown()
"""


class RayServers(_Servers):
    """Two nodes, and a head without CPUs, which Ray cannot lose."""

    on = "ray"

    def __enter__(self):
        if not is_isolated():  # Ray queries cloud metadata addresses even without usage statistics
            pytest.skip("NOT TESTED ON ray: it needs a network namespace (make test-clusters)")
        environment = self._stack.enter_context(pytest.MonkeyPatch.context())
        environment.setenv("RAY_USAGE_STATS_ENABLED", "0")
        # Despite its name, this makes Ray use the loopback address on every platform.
        environment.setenv("RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER", "0")
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        size = str(self.cpus), str(self.cpus * CPU_BYTES)
        self._driver = self.start("-c", RAY, free_addr().rpartition(":")[2], *size, **pipes)
        self._stack.callback(self._shut_down)
        self.nodes = [self._node(number) for number in range(2)]
        return self

    def _shut_down(self):
        if ray := sys.modules.get("ray"):
            ray.shutdown()  # Ray kills a process that is connected to a stopped cluster
        self._driver.stdin.close()
        with suppress(psutil.TimeoutExpired):
            self._driver.wait(START_LIMIT_S)
        self._driver.stdout.close()

    def _node(self, number):
        self._driver.stdin.write(f"{number}\n")
        self._driver.stdin.flush()
        for line in self._driver.stdout:
            if line.startswith("node "):
                _, pid, self.address, self.dashboard, self._logs = line.split()
                return psutil.Process(int(pid))
        self._stack.close()
        raise AssertionError(f"Ray did not start: {_read_logs(self.folder)}")

    def connect(self, sizer=None):
        """Connect as a job does."""
        from laminar.hosting.clusters.ray_cluster import RayCluster

        return RayCluster(self.address, sizer or one_per_core(1))

    def task_details_and_logs(self):
        """The task details that the cluster exposes, and its logs."""
        from ray.util.state import list_actors, list_tasks

        where = {"address": f"http://{self.dashboard}", "detail": True}
        return f"{list_actors(**where)} {list_tasks(**where)} {_read_logs(Path(self._logs))}"

    def kill_node(self, number):
        """Simulate a machine failure."""
        kill_all(self.nodes[number])
        wait_for(lambda: not _is_alive(self.nodes[number]))

    def restore_nodes(self):
        """Replace killed nodes."""
        wait_for(lambda: self.live_nodes() <= sum(map(_is_alive, self.nodes)))
        self.nodes = [it if _is_alive(it) else self._node(n) for n, it in enumerate(self.nodes)]

    def give_notice(self, number):
        """Drain a node, as for a spot instance that is reclaimed."""
        from ray._raylet import GcsClient
        from ray.core.generated.autoscaler_pb2 import DRAIN_NODE_REASON_PREEMPTION

        [node] = (word[10:] for word in self.nodes[number].cmdline() if word[:10] == "--node_id=")
        deadline_ms = int(time.time() + 600) * 1000
        GcsClient(self.address).drain_node(node, DRAIN_NODE_REASON_PREEMPTION, "spot", deadline_ms)

    def free_gpus(self):
        """Node 1 has two logical ones."""
        usages = self._autoscalers_view().cluster_resource_usage
        return sum(usage.total - usage.used for usage in usages if usage.resource_name == "GPU")

    def _autoscalers_view(self):
        from ray.autoscaler.v2.sdk import get_cluster_status

        return get_cluster_status(self.address)

    def live_nodes(self):
        view = self._autoscalers_view()
        return len(view.active_nodes) + len(view.idle_nodes) - 1

    def wants_to_grow(self):
        """Whether an autoscaler would see a demand that the nodes do not meet."""
        return bool(self._autoscalers_view().resource_demands.placement_group_demand)


def _is_alive(process):
    with suppress(psutil.NoSuchProcess):
        return process.status() != psutil.STATUS_ZOMBIE
    return False


KINDS = {"ray": RayServers, "dask": DaskServers}
