"""A node that would run out of descriptors says so first."""

import subprocess
import sys

import pytest

PROGRAM = """
import resource, sys, laminar
from laminar.net.descriptors import DescriptorForecast
resource.setrlimit(resource.RLIMIT_NOFILE, (100, int(sys.argv[1])))
nodes = [f"n{number}" for number in range(100)]
with laminar.connect(laminar.NodeConfig("n0")) as node:
    try:
        node.shuffle("s", by="k", nodes=nodes)
    except laminar.ConfigError as error:
        print(error)
    forecast = DescriptorForecast("n0")
    for name in nodes:
        forecast.member_changed(name, gone=False)
print(resource.getrlimit(resource.RLIMIT_NOFILE)[0])
"""


@pytest.mark.parametrize(("hard", "refused", "warned"), [(150, 1, 1), (250, 0, 1), (600, 0, 0)])
@pytest.mark.slow
def test_the_soft_limit_is_raised_and_a_low_hard_one_is_reported(hard, refused, warned):
    command = [sys.executable, "-c", PROGRAM, str(hard)]
    done = subprocess.run(command, capture_output=True, text=True, check=True)
    assert done.stdout.count("with 100 nodes, needs 198 file descriptors") == refused
    assert done.stderr.count("raise the limit on open files") == warned
    assert int(done.stdout.split()[-1]) == hard
