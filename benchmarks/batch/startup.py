"""Fixed costs of ``laminar shuffle``: three rows, and many workers on few cores."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pyarrow as pa
import pyarrow.parquet as pq

from benchmarks import data
from benchmarks.batch.verify import scan, verify
from benchmarks.contest import Contest, Contestant, Sample
from benchmarks.parquet import KEY, OURS, TRIAL_TIMEOUT_SECONDS, fresh_output, our_trial, scaled
from benchmarks.process import laminar_command, run_command
from benchmarks.settings import Settings

COPY = "import sys, pyarrow.parquet as pq; pq.write_table({}, sys.argv[2])"
READS = {
    "pyarrow read_table": "pq.read_table(sys.argv[1])",
    "pyarrow ParquetFile": "pq.ParquetFile(sys.argv[1]).read()",
}
FEW, MANY = 2, 32


def contests(settings: Settings) -> Iterator[Contest]:
    """Both contests compare whole processes."""
    source = settings.cache / "three-rows" / "rows.parquet"
    source.parent.mkdir(parents=True, exist_ok=True)
    pq.write_table(pa.table({"key": [1, 2, 3], "value": ["a", "b", "c"]}), source)
    group = [
        Contestant.from_trial(name, partial(_tiny_trial, name, source, settings), ours=name == OURS)
        for name in (OURS, *READS)
    ]
    yield Contest(
        title="Start-up: three rows",
        unit="seconds",
        higher_is_better=False,
        groups=[group],
        targets={(OURS, name): 1 / 1.5 for name in READS},
        remark=(
            "Laminar with its defaults, against two scripts that copy the file. read_table also "
            "imports pyarrow.dataset, and pandas where that is installed."
        ),
    )
    scale = scaled(settings, 1)
    run = partial(our_trial, data.lineitem(settings.cache, scale), KEY, settings, MANY)
    many, few = (
        Contestant.from_trial(f"{count} workers", partial(run, count), ours=count == MANY)
        for count in (MANY, FEW)
    )
    yield Contest(
        title=f"Many workers on the same cores: lineitem SF {scale:g} into {MANY}",
        unit="seconds",
        higher_is_better=False,
        groups=[[many, few]],
        targets={(many.name, few.name): 1 / 2},
        warm_ups=0,
    )


def _tiny_trial(name: str, source: Path, settings: Settings) -> Sample:
    output = fresh_output(settings)
    if name == OURS:
        command = [*laminar_command(), "shuffle", str(source), "--by", "key", "--out", str(output)]
    else:
        output.mkdir()
        command = [
            sys.executable,
            "-c",
            COPY.format(READS[name]),
            str(source),
            str(output / source.name),
        ]
    seconds = run_command(command, timeout_seconds=TRIAL_TIMEOUT_SECONDS).seconds
    verify(name, output, f"from {scan(source.parent)}")
    return Sample(seconds)
