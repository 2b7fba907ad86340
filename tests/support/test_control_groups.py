import math

import pytest

from laminar.support.control_groups import cpu_limit, memory_limit_bytes

V1 = "5:memory:/pods/a\n4:cpu,cpuacct:/pods/a\n1:name=systemd:/other\n"
V2 = "0::/pods/a\n"
PERIOD = {"cpu/cpu.cfs_period_us": "100000"}


@pytest.mark.parametrize(
    ("groups", "files", "expected"),
    [
        pytest.param(V2, {"cpu.max": "150000 100000", "memory.max": "900"}, (1.5, 900), id="v2"),
        pytest.param(
            V2,
            {
                "pods/cpu.max": "200000 100000",
                "pods/a/cpu.max": "max 100000",
                "pods/memory.max": "900",
                "pods/a/memory.max": "700",
                "other/memory.max": "1",
            },
            (2, 700),
            id="v2, the least of the group and its ancestors",
        ),
        pytest.param(
            V2, {"cpu.max": "max 100000", "memory.max": "max"}, (math.inf,) * 2, id="v2, unlimited"
        ),
        pytest.param(
            V1,
            {
                **PERIOD,
                "cpu/cpu.cfs_quota_us": "50000",
                "memory/pods/a/memory.limit_in_bytes": "900",
                "memory/other/memory.limit_in_bytes": "1",
            },
            (0.5, 900),
            id="v1",
        ),
        pytest.param(
            V1, {**PERIOD, "cpu/cpu.cfs_quota_us": "-1"}, (math.inf,) * 2, id="v1, unlimited"
        ),
    ],
)
def test_limits(tmp_path, groups, files, expected):
    texts = {f"sys/fs/cgroup/{name}": f"{text}\n" for name, text in files.items()}
    for name, text in {"proc/self/cgroup": groups, **texts}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(text)
    assert (cpu_limit(tmp_path), memory_limit_bytes(tmp_path)) == expected


def test_a_system_without_control_groups_has_no_limits(tmp_path):
    assert cpu_limit(tmp_path) == memory_limit_bytes(tmp_path) == math.inf
