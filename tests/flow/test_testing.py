import pytest

from laminar import flow
from laminar.errors import ConfigError
from tests.flow.operators.harness import LATE, LEFT, RIGHT, start


def test_no_source_sink_or_store_is_opened(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    test = flow.JobTester(flow.read(flow.folder("in")).write(flow.parquet("out")))
    test.send({"n": [1]})
    test.finish()
    assert (test.output().to_pylist(), list(tmp_path.iterdir())) == ([{"n": 1}], [])


@pytest.mark.parametrize(
    ("mistake", "reason"),
    [
        (lambda test: test.send({"n": [1]}), "several sources"),
        (lambda test: test.send({"n": [1]}, RIGHT), "has ended"),
        (lambda test: test.send({"n": [1]}, LEFT, split=1), "no split 1"),
        (lambda test: test.finish(flow.files("other")), "not a source of this job"),
        (lambda test: test.output(LATE), "not a sink of this job"),
        (lambda test: test.restart(0), "1 or more"),
    ],
)
def test_misuse_of_the_tester_raises_config_error(mistake, reason):
    test = start(flow.read(LEFT).union(flow.read(RIGHT)))
    test.finish(RIGHT)
    with pytest.raises(ConfigError, match=reason):
        mistake(test)
