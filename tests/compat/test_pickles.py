"""A pickle names the module of each class, so the values that programs keep must not move."""

import pickle

import pytest

from laminar import ShuffleConfig, TlsConfig
from laminar.batch.summary import StageProgress
from tests.compat.releases import RELEASES, release

PICKLE_VALUE_CLASSES = """
import dataclasses, enum, importlib, pickle, sys, warnings
import laminar

warnings.simplefilter("ignore")
exported = []
for name in ("laminar", "laminar.flow", "laminar.repartition.summary"):
    module = importlib.import_module(name)
    exported += [getattr(module, name) for name in module.__all__]

def is_kept(cls):
    if issubclass(cls, laminar.LaminarError) or cls.__name__.endswith("Statistics"):
        return True
    is_value = dataclasses.is_dataclass(cls) or issubclass(cls, (tuple, enum.Enum))
    return cls in exported and (is_value or cls.__name__.endswith("Partitioner"))

for name, module in list(sys.modules.items()):
    if name.startswith("laminar."):
        for value in vars(module).values():
            if isinstance(value, type) and value.__module__ == name and is_kept(value):
                print(value.__name__, pickle.dumps(value).hex())
"""


@pytest.mark.slow
def test_the_settings_results_statistics_and_errors_of_the_last_release_are_found():
    lines = release(RELEASES[-1]).run("-c", PICKLE_VALUE_CLASSES).splitlines()
    pickles = [line.split() for line in lines]
    assert {"NodeConfig", "Summary", "ReloadStatistics", "PeerSchemaError"} <= dict(pickles).keys()
    for name, data in pickles:
        assert pickle.loads(bytes.fromhex(data)).__name__ == name


@pytest.mark.parametrize("commit", RELEASES[5:])
def test_a_stage_of_a_release_gets_the_newer_fields(commit):
    imports = "import pickle; from laminar.batch.summary import StageProgress"
    program = f"{imports}; print(pickle.dumps(StageProgress(1, 'scan', 5)).hex())"
    data = bytes.fromhex(release(commit).run("-c", program))
    assert pickle.loads(data) == StageProgress(1, "scan", 5)


@pytest.mark.parametrize("commit", ["d677ae3", "5e09574"])
def test_the_settings_of_a_release_get_the_newer_fields(commit):
    settings = "ShuffleConfig('c', tls=TlsConfig('a', 'b', 'c'), peers_max=3)"
    program = f"import pickle; from laminar import *; print(pickle.dumps({settings}).hex())"
    data = bytes.fromhex(release(commit).run("-c", program))
    assert pickle.loads(data) == ShuffleConfig("c", tls=TlsConfig("a", "b", "c"), peers_max=3)
