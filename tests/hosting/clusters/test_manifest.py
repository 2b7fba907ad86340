"""Invariant: a pod runs the arguments that the user typed, whatever text they hold."""

import json
import random
import re
import shlex
from base64 import b64decode

import pytest

from laminar.cli.main import build_parser, main
from laminar.io.read.text.csv_hints import ambiguous_points
from laminar.support.option_names import spelling

yaml = pytest.importorskip("yaml", reason="NOT TESTED: pip install pyyaml")

PIECES = [
    *"$()'\"\\{}#:,%&*!`\n\t\r é😀\x7f\x85\x9f\u2028\ufeff\uffff",
    *("$$", "$(HOME)", "$(LAMINAR_KEYS_FILE)", "${x}", "{name}", "\n---\n", ": ", "null"),
]


def text(rng):
    return "x" + "".join(rng.choices(PIECES, k=rng.randrange(8)))


def pod_arguments(printed):
    """The parsed command, after the kubelet's expansion, and the Job."""
    try:
        *others, job = yaml.safe_load_all(printed)
    except yaml.YAMLError as error:
        raise AssertionError(f"not YAML: {error}") from error
    stored = {it["metadata"]["name"]: it.get("data") for it in others}
    (container,) = job["spec"]["template"]["spec"]["containers"]
    variables = {"HOME": "/root"}
    for variable in container["env"]:
        if source := variable.get("valueFrom", {}).get("secretKeyRef"):
            variables[variable["name"]] = b64decode(stored[source["name"]][source["key"]]).decode()
        else:
            variables[variable["name"]] = variable["value"]

    def expanded(found):
        return "$" if found[0] == "$$" else variables.get(found[1], found[0])

    words = [re.sub(r"\$\$|\$\(([^)]*)\)", expanded, word) for word in container["command"]]
    return build_parser().parse_args(words[1:]), job


@pytest.mark.slow
def test_arguments_reach_the_pod_as_typed(capsys):
    rng = random.Random(1)
    for _ in range(15):
        image, path, where, source = text(rng), f"/{text(rng)}", text(rng), f"-{text(rng)}"
        job = ["shuffle", "--by=id", "--out=s3://b/o", "--workers=2", "--where", where]
        source, end = rng.choice([(source, ["--"]), (source[1:], [])])
        assert main(["manifest", "--image", image, f"--volume=c:{path}", *job, *end, source]) == 0
        arguments, found = pod_arguments(capsys.readouterr().out)
        assert (arguments.where, arguments.inputs) == (where, [source])
        assert (arguments.on, arguments.resume) == ("kubernetes", True)
        (container,) = found["spec"]["template"]["spec"]["containers"]
        assert (container["image"], container["volumeMounts"][1]["mountPath"]) == (image, path)


def test_credentials_in_arguments_are_only_in_a_secret(capsys):
    source, out = "s3://key:hunter2$(HOME)$$@b/in", "s3://key:hunter2%2F@b/out"
    assert main(["manifest", "shuffle", source, "--by=id", f"--out={out}", "--workers=2"]) == 0
    printed = capsys.readouterr()
    assert "hunter2" not in printed.out + printed.err
    arguments, job = pod_arguments(printed.out)
    assert (arguments.inputs, arguments.out) == ([source], out)
    assert "s3://" not in json.dumps(job)


@spelling(as_flags=True)
def test_a_suggested_option_is_quoted_for_the_shell():
    for name in ("plain", "it's $HOME", "a\\b", "'\""):
        option = ambiguous_points(name).partition(" or ")[2]
        assert option.startswith("--csv-types '")  # a shell expands $ in double quotes
        assert shlex.split(option) == ["--csv-types", f"{name}=double"]
