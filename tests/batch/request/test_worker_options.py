"""One field declares a worker option for Python, the commands and the workers."""

import dataclasses
import pickle

import msgspec
import pytest

from laminar.batch.request.worker_options import ProcessOptions, WorkerKeywords, WorkerOptions
from laminar.cli.commands.shuffle import worker_options
from laminar.cli.main import build_parser

COMMANDS = {
    "shuffle": ["shuffle", "in", "--by", "k", "--out", "out"],
    "map": ["map", "--input", "t=in", "--by", "t=k", "--sql", "select 1", "--out", "out"],
    "sql": ["sql", "select 1"],
}
FLAGS = (
    "--workers 3 --threads 2 --memory-limit 1GiB --spill-dir /a --spill-dir /b --on dask "
    "--scheduler tcp://localhost:1 --advertise localhost:2 --ports 3-4 --interface lo "
    "--wire-compression lz4 --no-encryption --capacity-timeout 1.5"
)
PROCESS = {"workers": 3, "threads": 2, "memory_limit_bytes": 1 << 30, "spill_dir": ["/a", "/b"]}
OPTIONS = WorkerOptions(
    **PROCESS,
    on="dask",
    scheduler="tcp://localhost:1",
    advertise="localhost:2",
    ports="3-4",
    interface="lo",
    wire_compression="lz4",
    encryption=False,
    capacity_timeout_s=1.5,
)


def test_the_keywords_have_the_names_and_types_of_the_fields():
    types = {name: hint.__forward_arg__ for name, hint in WorkerKeywords.__annotations__.items()}
    paths = "str | os.PathLike[str] | Sequence[str | os.PathLike[str]]"
    types["spill_dir"] = types["spill_dir"].replace(paths, "Folders")
    assert types == {option.name: option.type for option in dataclasses.fields(WorkerOptions)}


@pytest.mark.parametrize("command", COMMANDS.values(), ids=COMMANDS)
def test_the_flags_give_the_same_options_as_the_keywords(command):
    parse = build_parser().parse_args
    assert worker_options(parse(command)) == WorkerOptions()
    assert worker_options(parse([*command, "--tls-only"])) == WorkerOptions(encryption="tls-only")
    with pytest.raises(SystemExit):
        parse([*command, "--tls-only", "--no-encryption"])
    assert worker_options(parse([*command, *FLAGS.split()])) == OPTIONS


def test_workers_receive_the_process_options_alone():
    """A Dask cluster object may stand for its address, and cannot be pickled."""
    sent = dataclasses.replace(OPTIONS, scheduler=lambda: None).process
    assert sent == ProcessOptions(**PROCESS)
    assert pickle.loads(pickle.dumps(sent)) == sent
    assert msgspec.json.decode(msgspec.json.encode(sent), type=ProcessOptions) == sent
