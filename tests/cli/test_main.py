import argparse
import os
import re
import shlex
import subprocess
import sys

import pytest

import laminar
from laminar.cli.main import build_parser, main
from laminar.cli.options.common import node_settings, size


@pytest.mark.parametrize(
    ("text", "bytes_"),
    [
        ("1024", 1024),
        ("512MiB", 512 << 20),
        ("512 mib", 512 << 20),
        ("1.5g", 3 << 29),
        ("2GB", 2_000_000_000),
        ("64k", 64 << 10),
        ("7b", 7),
    ],
)
def test_sizes(text, bytes_):
    assert size(text) == bytes_


@pytest.mark.parametrize("text", ["", "much", "1 XiB", "-1MiB", "1e9", "MiB"])
def test_invalid_sizes_are_refused(text):
    with pytest.raises(argparse.ArgumentTypeError, match="not a size"):
        size(text)


@pytest.mark.parametrize(
    ("flags", "message"),
    [
        ("--work 3", "laminar shuffle: unknown flag --work; did you mean --workers? (see"),
        ("--wokrers=3", "unknown flag --wokrers; did you mean --workers?"),
        ("--part 3", "did you mean --partitions or --partition-by?"),
        ("--zebra", "unknown flag --zebra (see laminar shuffle --help)"),
    ],
)
def test_an_abbreviated_or_misspelt_flag_is_refused_with_the_full_name(flags, message, capsys):
    with pytest.raises(SystemExit, match="2"):
        main(["shuffle", "in", "--by", "a", "--out", "o", *flags.split()])
    assert message in capsys.readouterr().err


def test_the_flags_of_an_action_are_not_abbreviated(capsys):
    with pytest.raises(SystemExit, match="2"):
        main(["keys", "show", "file", "--js"])
    assert "keys show: unknown flag --js; did you mean --json?" in capsys.readouterr().err


def test_defaults():
    arguments = build_parser().parse_args(["shuffle", "in", "--by", "a", "--out", "o"])
    assert arguments.inputs == ["in"]
    assert arguments.partitions == 16
    assert (arguments.workers, arguments.memory_limit_bytes) == (None, None)
    assert (arguments.compression, arguments.format) == (None, "parquet")
    assert not any((arguments.overwrite, arguments.json, arguments.quiet))


@pytest.mark.slow
@pytest.mark.parametrize(
    "line",
    [
        "",
        "nope",
        "shuffle",
        "shuffle in --by a",
        "shuffle in --out o",
        "shuffle in --by a --out o --nope",
        "shuffle in --by a --out o --partitions many",
        "shuffle in --by a --out o --partitions 0",
        "shuffle in --by a --out o --workers 0",
        "shuffle in --by a,,b --out o",
        "shuffle in --by a,a --out o",
        "shuffle in --by a --out o --memory-limit lots",
        "shuffle in --by a --out o --memory-limit 1MiB",
        "shuffle in --by a --out o --compression zip",
        "shuffle in --by a --out o --format xml",
        "shuffle in --by a --out o --format arrow --compression snappy",
        "shuffle in --by a --out hdfs://host/o",
        "shuffle in --by a --out '' --overwrite",
        "shuffle in --by a --out ' ' --overwrite",
        "node",
        "node --id 'a b'",
        "node --id a --listen nowhere",
        "node --id a --listen 0.0.0.0:0",
        "node --id a --listen 127.0.0.1:0 --admin nowhere",
        "node --id a --seed nowhere",
        "node --id a --cluster ''",
        "node --id a --keys missing",
        "node --config missing",
        "node a",
        "members --admin nowhere",
        "members a",
        "shuffle in --by a --out o --dashboard-listen nowhere",
        "top --admin nowhere",
        "kv",
        "kv get a",
        "kv nope",
        "kv scan --admin 127.0.0.1",
        "doctor",
        "doctor --seed nowhere",
        "doctor --seed 127.0.0.1:1 --timeout 0",
        "doctor --seed 127.0.0.1:1 --timeout soon",
        "keys",
        "keys new",
        "keys show missing",
        "keys use missing abcd",
    ],
)
def test_bad_usage_is_one_line_and_code_2(line, capsys, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    try:
        code = main(shlex.split(line))
    except SystemExit as exit_:
        code = exit_.code
    assert code == 2
    captured = capsys.readouterr()
    assert captured.out == ""
    assert captured.err.count("\n") == 1
    assert captured.err.startswith("laminar")
    assert os.listdir(tmp_path) == []


@pytest.mark.parametrize(
    ("line", "example"),
    [
        ("--help", "laminar shuffle orders/ --by customer_id --out by_customer"),
        ("shuffle --help", "laminar shuffle orders/ --by customer_id --out by_customer"),
        ("node --help", "laminar node --id a --listen 127.0.0.1:7946"),
        ("members --help", "laminar members --watch"),
        ("top --help", "laminar top --json | jq .findings"),
        ("kv --help", "laminar kv get a shuffle:addr"),
        ("doctor --help", "laminar doctor --config node.toml --expect a,b,c"),
        ("keys --help", "laminar keys add laminar.keys"),
    ],
)
def test_help_has_an_example(line, example, capsys):
    with pytest.raises(SystemExit) as exit_:
        main(line.split())
    assert exit_.value.code == 0
    assert f"  {example}\n" in capsys.readouterr().out


def help_sections(capsys, *command):
    """The first word of each entry, by heading."""
    with pytest.raises(SystemExit):
        main([*command, "--help"])
    parts = re.split(r"^(\w[\w ]*):$", capsys.readouterr().out, flags=re.MULTILINE)[1:]
    entries = (re.findall(r"^  ([\w-]+)", text, re.MULTILINE) for text in parts[1::2])
    return dict(zip(parts[::2], entries, strict=True))


def test_help_lists_each_command_in_one_group(capsys):
    sections = help_sections(capsys)
    assert sections["batch jobs"] == ["shuffle", "map", "sql"]
    for other in ("positional arguments", "options", "examples"):
        del sections[other]
    (commands,) = (it.choices for it in build_parser()._actions if it.dest == "command")
    assert [name for names in sections.values() for name in names] == list(commands)


@pytest.mark.parametrize(
    ("command", "first"),
    [
        ("shuffle", "--by --partitions --out"),
        ("map", "--sql --input --by"),
        ("sql", "--input"),
        ("run", "--workers --store"),
        ("node", "--id --listen --config --seed"),
    ],
)
def test_help_lists_the_main_options_first(command, first, capsys):
    options = help_sections(capsys, command)["options"]
    assert " ".join(options).startswith(f"-h {first}")
    assert not {"--on", "--ports", "--dashboard"} & set(options)


def test_flags_of_a_node_are_settings():
    line = (
        "node --id a --listen 10.0.0.1:7946 --advertise 1.2.3.4:7946 --seed b:1 --seed c:2 "
        "--cluster prod --keys k --state s --allow-unauthenticated"
    )
    assert node_settings(build_parser().parse_args(line.split())) == {
        "node": "a",
        "listen": "10.0.0.1:7946",
        "advertise": "1.2.3.4:7946",
        "seeds": ["b:1", "c:2"],
        "shuffle.cluster": "prod",
        "shuffle.allow_unauthenticated": True,
        "keys_file": "k",
        "state_file": "s",
    }
    assert node_settings(build_parser().parse_args(["node"])) == {}


def test_the_admin_address_defaults_to_the_environment(monkeypatch):
    assert build_parser().parse_args(["members"]).admin == "127.0.0.1:7947"
    monkeypatch.setenv("LAMINAR_ADMIN", "127.0.0.1:1234")
    assert build_parser().parse_args(["members"]).admin == "127.0.0.1:1234"
    assert build_parser().parse_args(["members", "--admin", "b:1"]).admin == "b:1"


@pytest.mark.parametrize("line", [["members"], ["kv", "scan"]])
def test_admin_address_none_is_a_usage_error(line, monkeypatch, capsys):
    monkeypatch.setenv("LAMINAR_ADMIN", "none")
    with pytest.raises(SystemExit) as exit_:
        main(line)
    assert exit_.value.code == 2
    stderr = capsys.readouterr().err
    assert "the admin address is 'none', set by LAMINAR_ADMIN: pass --admin HOST:PORT" in stderr
    assert stderr.count("\n") == 1
    assert build_parser().parse_args([*line, "--admin", "b:1"]).admin == "b:1"
    monkeypatch.delenv("LAMINAR_ADMIN")
    with pytest.raises(SystemExit):
        main([*line, "--admin", "none"])
    assert "the admin address is 'none': pass" in capsys.readouterr().err


def test_version(capsys):
    with pytest.raises(SystemExit) as exit_:
        main(["--version"])
    assert exit_.value.code == 0
    assert capsys.readouterr().out == f"laminar {laminar.__version__}\n"


def test_help_imports_nothing_heavy():
    code = (
        "import sys\nsys.argv = ['laminar', '--help']\n"
        "from laminar.cli.main import main\n"
        "try: main()\nexcept SystemExit: pass\n"
        "print(sorted({name.partition('.')[0] for name in sys.modules}), file=sys.stderr)"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    for heavy in ("pyarrow", "numpy", "polars", "aiohttp", "anyio", "asyncio", "msgpack"):
        assert f"'{heavy}'" not in done.stderr


INTERRUPTED = """
import os, signal, sys
signal.signal(signal.SIGINT, signal.default_int_handler)

class Interrupt:
    def find_spec(name, *_):
        if name == {module!r}:
            os.kill(os.getpid(), signal.SIGINT)

sys.meta_path.insert(0, Interrupt)
from laminar.cli.__main__ import main
sys.argv = ["laminar", "shuffle", "in", "--by", "a", "--out", "out"]
sys.exit(main())
"""


@pytest.mark.slow
@pytest.mark.parametrize(
    "module",
    [
        "laminar.cli.main",
        "laminar.config",
        "laminar.cli.commands.shuffle",
        "anyio._backends._asyncio",
    ],
)
def test_an_interrupt_during_import_prints_no_traceback(module, tmp_path):
    program = [sys.executable, "-c", INTERRUPTED.format(module=module)]
    done = subprocess.run(program, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (130, "", "")
    assert os.listdir(tmp_path) == []
