"""A shuffle and a stream through each network fault: the result is exact, or the link is named."""

import json
import random
import re
import subprocess
import sys
from collections import defaultdict
from contextlib import ExitStack
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from laminar.hosting.local import environment
from laminar.net.address import format_addr
from tests.hosts.lan import Lan, missing, needs

pytestmark = [missing, needs("nft"), pytest.mark.nightly]

both_kinds = pytest.mark.parametrize("kind", ["shuffle", "stream"])

ROWS = 40_000
DEFAULT_TIMEOUT_S = 30.0
FAULT_TIMEOUT_S = 3.0
"""The reconnect timeout of jobs that are expected to run into it."""
LARGE = "meta length > 1280"
NEW_TCP = "tcp flags syn / syn,ack"

CAPTURE = """
import select, socket, sys
with socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3)) as sock:
    sock.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 24)
    sock.bind(("b", 0))
    print(flush=True)
    with open(sys.argv[1], "wb") as file:
        while sock in select.select([sock, sys.stdin], [], [])[0]:
            file.write(sock.recv(1 << 17))
"""


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


@pytest.fixture
def lan(stack):
    return stack.enter_context(Lan("head", "a", "b"))


class Job:
    """A job in ``folder``, with a worker on each of the hosts a and b."""

    def __init__(self, kind, folder):
        self._kind, self._folder = kind, folder
        rng = random.Random(1)
        values = [f"confidential-value-{rng.getrandbits(64):x}" for _ in range(ROWS)]
        self._rows = pa.table({"id": range(ROWS), "confidential_column": values})
        (folder / "in").mkdir()
        for number, batch in enumerate(self._rows.to_batches(ROWS // 8)):
            pq.write_table(pa.table(batch), folder / "in" / f"{number}.parquet")
        self.events = defaultdict(list)

    def run(
        self,
        lan,
        *,
        driver="head",
        cluster=None,
        timeout_s=DEFAULT_TIMEOUT_S,
        on_warning=str,
        **options,
    ):
        settings = {
            "kind": self._kind,
            "folder": str(self._folder),
            "machines": [lan.inside(host) for host in "ab"],
            "addresses": cluster or [lan.addr("a", 9)],
            "options": options,
            "timeout_s": timeout_s,
            "standbys": 1 if timeout_s == DEFAULT_TIMEOUT_S else 0,  # one could evade the fault
        }
        command = [sys.executable, "-m", "tests.hosts.job", json.dumps(settings)]
        with subprocess.Popen(
            [*lan.inside(driver), *command],
            stdout=subprocess.PIPE,
            cwd=Path(__file__).parents[2],
            env=environment(),
        ) as process:
            try:
                for kind, value in map(json.loads, process.stdout):
                    self.events[kind].append(value)
                    if kind == "warning":
                        on_warning(value)
            except BaseException:
                process.kill()
                raise
        assert process.returncode == 0

    def check_exact(self):
        assert not self.events["error"]
        assert pa.concat_tables(map(pq.read_table, self._output())).sort_by("id") == self._rows

    def check_undisturbed(self):
        self.check_exact()
        assert (self.events["workers"], self.events["warning"]) == ([2], [])

    def check_failed(self, pattern):
        assert re.search(pattern, "".join(self.events["error"])), self.events
        assert self._kind == "endless stream" or not self._output()

    def _output(self):
        return list((self._folder / "out").glob("[!._]*.parquet"))


@pytest.fixture
def job(kind, tmp_path):
    return Job(kind, tmp_path)


def link(protocol, source, target):
    """The description of a link between these IP addresses."""
    name = r"[\w -]+"
    return rf"{protocol} from {name} \({re.escape(source)}\) to {name} at {re.escape(target)}:\d+: "


# A finite stream may finish on one worker, before the replacement of the other joins.
@pytest.mark.parametrize("kind", ["shuffle", "endless stream"])
@pytest.mark.parametrize(
    ("match", "remedy"),
    [(NEW_TCP, "allow TCP port"), ("", "allow TCP port"), (LARGE, "MTU")],
    ids=["blocked TCP", "one-way partition", "large packets"],
)
def test_a_failed_link_between_workers_fails_the_job(lan, job, match, remedy):
    a, b = lan.ip("a"), lan.ip("b")
    lan.drop("b", f"ip saddr {a} {match}")
    job.run(lan, timeout_s=FAULT_TIMEOUT_S)
    ends = link("TCP", a, b) if match else f"({link('TCP', a, b)}|{link('TCP', b, a)})"
    worker = r"worker.\d \(pid \d+ on \S+\)"
    job.check_failed(f"^{worker} is unreachable from {worker}: .*{ends}.*{remedy}")
    assert any(re.search(ends, text) for text in job.events["warning"])


@both_kinds
def test_a_link_that_works_for_the_replacement_is_recovered(lan, job):
    def heal(warning):
        if "was unreachable" in warning:
            lan.drop("b")

    lan.drop("b", f"ip saddr {lan.ip('a')} {NEW_TCP}")
    job.run(lan, timeout_s=2 * FAULT_TIMEOUT_S, on_warning=heal)
    job.check_exact()
    assert any("was unreachable" in text for text in job.events["warning"])


@pytest.mark.parametrize("kind", ["shuffle"])
@pytest.mark.parametrize(
    ("receiver", "other", "match", "remedy"),
    [("head", "b", NEW_TCP, "allow TCP port"), ("b", "head", LARGE, "MTU")],
    ids=["blocked TCP", "large packets"],
)
def test_a_machine_that_cannot_reach_the_driver_fails_the_job(
    lan, job, receiver, other, match, remedy
):
    lan.drop(receiver, f"ip saddr {lan.ip(other)} {match}")
    job.run(lan, timeout_s=FAULT_TIMEOUT_S)
    job.check_failed(
        f"cannot reach the driver: {link('TCP', lan.ip('b'), lan.ip('head'))}.*{remedy}"
    )


@both_kinds
def test_only_a_stream_needs_udp(lan, job, kind):
    lan.drop("head", "meta l4proto udp")
    lan.drop("b", "meta l4proto udp")
    if kind == "shuffle":
        job.run(lan)
        job.check_undisturbed()
    else:
        job.run(lan, timeout_s=FAULT_TIMEOUT_S)
        job.check_failed(rf"UDP from worker.* to supervisor at {lan.ip('head')}:.*allow UDP port")


@pytest.mark.parametrize("kind", ["stream"])
def test_a_stream_names_the_worker_that_it_runs_without(lan, job):
    lan.drop("b", "meta l4proto udp")
    job.run(lan, timeout_s=FAULT_TIMEOUT_S)
    job.check_exact()
    assert re.search(link("UDP", lan.ip("b"), lan.ip("head")), "\n".join(job.events["warning"]))
    assert job.events["workers"] == [1]


@both_kinds
def test_ipv6_only_with_an_advertised_second_address(stack, job):
    lan = stack.enter_context(Lan("head", "a", "b", ipv6=True))
    second = lan.add_address("head")
    lan.drop("head", *(f"ip6 daddr {lan.ip('head')} {it}" for it in (NEW_TCP, "meta l4proto udp")))
    job.run(lan, advertise=format_addr(second, 7000))
    job.check_undisturbed()


@both_kinds
def test_a_scheduler_and_a_driver_whose_name_resolves_to_loopback(lan, job, tmp_path):
    lan.add_name("driver", lan.ip("a"))
    own_names = tmp_path / "hosts"
    own_names.write_text("127.0.1.1 driver\n")
    inside = lan.inside
    lan.inside = lambda host: [*inside(host)[:-1], str(own_names)] if host == "a" else inside(host)
    job.run(lan, driver="a", cluster=["driver:9", lan.addr("b", 9)], advertise="driver:0")
    job.check_undisturbed()


@pytest.mark.parametrize("kind", ["shuffle"])
def test_a_driver_that_knows_only_loopback_gives_the_remedy(lan, job):
    job.run(lan, driver="a", cluster=["127.0.0.1:9"], timeout_s=FAULT_TIMEOUT_S)
    job.check_failed("loopback address: give the driver --interface or --advertise")


@both_kinds
def test_a_firewall_that_opens_only_the_ports_of_the_job(lan, job):
    closed = "dport != 9000-9003"
    for host in ("head", "a", "b"):
        lan.drop(host, f"{NEW_TCP} tcp {closed}", f"udp {closed}")
    job.run(lan, cluster=["127.0.0.1:9"], ports="9000-9003", interface="eth0")
    job.check_undisturbed()


@both_kinds
@pytest.mark.parametrize("encryption", [True, False])
def test_a_capture_finds_data_and_code_only_without_encryption(
    lan, job, kind, encryption, tmp_path
):
    command = [*lan.inside("switch"), sys.executable, "-c", CAPTURE, tmp_path / "capture"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as capture:
        assert capture.stdout.readline() == b"\n"
        job.run(lan, wire_compression="none", **({} if encryption else {"encryption": False}))
    job.check_undisturbed()
    packets = (tmp_path / "capture").read_bytes()
    assert len(packets) > ROWS
    secrets = [b"confidential_column", b"confidential-value", str(tmp_path).encode()]
    if kind == "stream":
        secrets += [b"confidential-code", b"supervisor"]
    assert [secret for secret in secrets if secret in packets] == ([] if encryption else secrets)
