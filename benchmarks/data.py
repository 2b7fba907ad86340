"""TPC-H tables, generated once and cached."""

from __future__ import annotations

import shutil
import subprocess
import sysconfig
from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from pathlib import Path

from benchmarks.process import PeerMissing

GENERATE_TIMEOUT_SECONDS = 3600
_GENERATING = ContextVar("generating", default=True)


@contextmanager
def not_generated() -> Iterator[None]:
    """Name inputs without generating them, for contests that are only described."""
    token = _GENERATING.set(False)
    try:
        yield
    finally:
        _GENERATING.reset(token)


def must_generate(path: Path) -> bool:
    """Whether an input is missing and needed."""
    return _GENERATING.get() and not path.exists()


def lineitem(cache: Path, scale: float) -> Path:
    """See :func:`tpch`."""
    return tpch(cache, "lineitem", scale)


def tpch(cache: Path, table: str, scale: float) -> Path:
    """The folder that holds a TPC-H table at this scale factor as Parquet (snappy).

    Raises :class:`~benchmarks.process.PeerMissing` when the generator is not installed.
    """
    folder = cache / f"{table}-sf{scale:g}"
    if must_generate(folder):
        temporary = cache / f"{folder.name}.unfinished"
        shutil.rmtree(temporary, ignore_errors=True)
        temporary.mkdir(parents=True)
        command = [_generator(), "parquet", "--scale-factor", f"{scale:g}", "--tables", table]
        command += ["--compression", "SNAPPY", "--output-dir", str(temporary), "--quiet"]
        subprocess.run(command, check=True, timeout=GENERATE_TIMEOUT_SECONDS)
        temporary.rename(folder)
    return folder


def lineitem_plain_strings(cache: Path, scale: float) -> Path:
    """The same rows with ``string`` where tpchgen-cli wrote ``string_view``.

    For the peers that refuse view types.
    """
    folder = cache / f"lineitem-sf{scale:g}-strings"
    if must_generate(folder):
        import pyarrow as pa
        import pyarrow.parquet as pq

        temporary = cache / f"{folder.name}.unfinished"
        shutil.rmtree(temporary, ignore_errors=True)
        temporary.mkdir(parents=True)
        for source in sorted(lineitem(cache, scale).glob("*.parquet")):
            with pq.ParquetFile(source) as file:
                schema = pa.schema([_without_view(field) for field in file.schema_arrow])
                with pq.ParquetWriter(temporary / source.name, schema) as writer:
                    for group in range(file.num_row_groups):
                        writer.write_table(file.read_row_group(group).cast(schema))
        temporary.rename(folder)
    return folder


def _without_view(field):  # type: ignore[no-untyped-def]
    import pyarrow as pa

    view = pa.types.is_string_view(field.type)
    return pa.field(field.name, pa.string() if view else field.type, field.nullable)


def _generator() -> str:
    beside = Path(sysconfig.get_path("scripts")) / "tpchgen-cli"
    found = str(beside) if beside.exists() else shutil.which("tpchgen-cli")
    if found is None:
        raise PeerMissing("tpchgen-cli is not installed")
    return found
