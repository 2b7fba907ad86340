"""A context without ``with``, in a real Jupyter kernel."""

import re
from pathlib import Path

import psutil
import pyarrow.parquet as pq
import pytest
from jupyter_client.manager import start_new_kernel

from laminar.batch.summary import Snapshot
from laminar.context.notebook import ProgressBar
from tests.page_examples import missing_lines

SETUP = """
import time, laminar, pyarrow as pa
context = laminar.Context({"t": pa.table({"id": range(100)})}, workers=1)
context.sql("create view small as select * from t where id < 10")

def hang(t):
    time.sleep(3600)
"""


@pytest.fixture
def kernel(tmp_path, monkeypatch):
    for variable in ("IPYTHONDIR", "JUPYTER_DATA_DIR", "JUPYTER_RUNTIME_DIR"):
        monkeypatch.setenv(variable, str(tmp_path))
    manager, client = start_new_kernel(cwd=tmp_path)
    yield manager, client
    client.stop_channels()
    manager.shutdown_kernel(now=True)


@pytest.mark.slow
def test_a_context_shows_progress_and_survives_an_interrupt(kernel):
    manager, client = kernel

    def cell(code, on_display=lambda: None):
        shown = []

        def record(message):
            if data := message["content"].get("data"):
                shown.append(data)
                on_display()

        reply = client.execute_interactive(code, output_hook=record, timeout=60)["content"]
        return reply.get("ename"), shown

    assert cell(SETUP)[0] is None
    interrupts = [manager.interrupt_kernel]
    error, shown = cell(
        "context.map_partitions(hang, by='id')", lambda: interrupts and interrupts.pop()()
    )
    assert error == "KeyboardInterrupt"
    assert shown[0]["text/html"].startswith("<progress")
    assert shown[-1]["text/plain"].startswith("stopped")
    error, shown = cell("context.sql('select count(*) n from small').read_all().to_pydict()")
    assert (error, shown[-1]) == (None, {"text/plain": "{'n': [10]}"})
    workers = psutil.Process(manager.provisioner.pid).children()
    assert workers
    manager.provisioner.process.kill()
    for worker in workers:
        assert has_exited(worker)


def has_exited(process):
    """An orphan stays a zombie where nothing reaps it."""
    for _ in range(600):
        try:
            if process.status() == psutil.STATUS_ZOMBIE:
                return True
            process.wait(0.05)
        except psutil.NoSuchProcess:
            return True
        except psutil.TimeoutExpired:
            continue
    return False


def test_messages_in_the_bar_stay_text():
    shown = []
    bar = ProgressBar(lambda bundle, **_: shown.append(bundle))
    bar.record(Snapshot("shuffling", 1.0, None, 10, 1, (), (), (), (), ("<b>",), computed=(1, 2)))
    bar.draw()
    assert shown[0]["text/html"] == (
        '<progress value="0.250"></progress> 0 rows read, 1 of 2 partitions computed, 1.0 s<br>'
        "&lt;b&gt;"
    )


@pytest.mark.slow
def test_the_guide_runs_cell_by_cell_and_shows_its_preview(kernel, tmp_path):
    guide = (Path(__file__).parents[2] / "docs" / "guides" / "analysis.md").read_text()
    cells = re.findall(r"```python\n(.*?)```(?:\s*```text\n(.*?)```)?", guide, re.DOTALL)
    shown = []

    def record(message):
        shown.append(message["content"].get("data", {}).get("text/plain", ""))

    for code, output in [*cells, ("frame.score.tolist()", "[30.0, 5.0]")]:
        reply = kernel[1].execute_interactive(code, output_hook=record, timeout=60)["content"]
        assert reply["status"] == "ok", reply
        without_colours = re.sub(r"\x1b\[[\d;]*m", "", "\n".join(shown))
        assert missing_lines(output, without_colours) == []
    assert pq.read_table(tmp_path / "best")["customer"].to_pylist() == [1, 2]
