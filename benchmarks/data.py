"""TPC-H tables, generated once and cached."""

from __future__ import annotations

import shutil
import subprocess
import sysconfig
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from pathlib import Path
from typing import Any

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


def generated(folder: Path, write: Callable[[Path], None]) -> Path:
    """``folder``, which ``write`` fills under another name if it is missing."""
    if must_generate(folder):
        temporary = folder.with_name(f"{folder.name}.unfinished")
        shutil.rmtree(temporary, ignore_errors=True)
        temporary.mkdir(parents=True)
        write(temporary)
        temporary.rename(folder)
    return folder


def lineitem(cache: Path, scale: float) -> Path:
    """See :func:`tpch`."""
    return tpch(cache, "lineitem", scale)


def tpch(cache: Path, table: str, scale: float) -> Path:
    """The folder that holds a TPC-H table at this scale factor as Parquet (snappy).

    Raises :class:`~benchmarks.process.PeerMissing` when the generator is not installed.
    """

    def write(folder: Path) -> None:
        command = [_generator(), "parquet", "--scale-factor", f"{scale:g}", "--tables", table]
        command += ["--compression", "SNAPPY", "--output-dir", str(folder), "--quiet"]
        subprocess.run(command, check=True, timeout=GENERATE_TIMEOUT_SECONDS)

    return generated(cache / f"{table}-sf{scale:g}", write)


def lineitem_plain_strings(cache: Path, scale: float) -> Path:
    """The same rows with ``string`` where tpchgen-cli wrote ``string_view``.

    For the peers that refuse view types.
    """

    def write(folder: Path) -> None:
        import pyarrow.parquet as pq

        for source in sorted(lineitem(cache, scale).glob("*.parquet")):
            with pq.ParquetFile(source) as file:
                schema = without_views(file.schema_arrow)
                with pq.ParquetWriter(folder / source.name, schema) as writer:
                    for group in range(file.num_row_groups):
                        writer.write_table(file.read_row_group(group).cast(schema))

    return generated(cache / f"lineitem-sf{scale:g}-strings", write)


def without_views(schema: Any) -> Any:
    """With ``string`` for ``string_view``."""
    import pyarrow as pa

    kinds = (pa.string() if pa.types.is_string_view(it) else it for it in schema.types)
    return pa.schema(
        pa.field(it.name, kind, it.nullable) for it, kind in zip(schema, kinds, strict=True)
    )


def _generator() -> str:
    beside = Path(sysconfig.get_path("scripts")) / "tpchgen-cli"
    found = str(beside) if beside.exists() else shutil.which("tpchgen-cli")
    if found is None:
        raise PeerMissing("tpchgen-cli is not installed")
    return found
