"""The input: TPC-H lineitem and the events of Nexmark, made once and kept in folders."""

from __future__ import annotations

import shutil
import subprocess
import sysconfig
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from benchmarks.process import PeerMissing

GENERATE_TIMEOUT_SECONDS = 1200
EVENTS_CHUNK_BYTES = 64 << 20
EVENTS_PER_ROW_GROUP = 250_000
NEXMARK_COLUMNS = {
    "bid": ["auction", "bidder", "price", "date_time"],
    "auction": ["id", "seller", "category", "date_time"],
    "person": ["id", "name", "city", "state", "date_time"],
}
NEXMARK_IDS = {"auction", "bidder", "id", "seller"}
IDS_APART = 123 * 10**6
"""Query 2 asks for multiples of 123."""
FEW_ROWS = 100


def lineitem(cache: Path, scale: float) -> Path:
    """See :func:`tpch`."""
    return tpch(cache, "lineitem", scale)


def tpch(cache: Path, table: str, scale: float) -> Path:
    """The folder that holds a TPC-H table at this scale factor as Parquet (snappy).

    Raises :class:`~benchmarks.process.PeerMissing` when the generator is not installed.
    """
    folder = cache / f"{table}-sf{scale:g}"
    if not folder.exists():
        aside = cache / f"{folder.name}.unfinished"
        shutil.rmtree(aside, ignore_errors=True)
        aside.mkdir(parents=True)
        command = [_generator(), "parquet", "--scale-factor", f"{scale:g}", "--tables", table]
        command += ["--compression", "SNAPPY", "--output-dir", str(aside), "--quiet"]
        subprocess.run(command, check=True, timeout=GENERATE_TIMEOUT_SECONDS)
        aside.rename(folder)
    return folder


def lineitem_plain_strings(cache: Path, scale: float) -> Path:
    """The same rows with ``string`` where tpchgen-cli wrote ``string_view``.

    For the peers that refuse view types.
    """
    folder = cache / f"lineitem-sf{scale:g}-strings"
    if not folder.exists():
        import pyarrow as pa
        import pyarrow.parquet as pq

        aside = cache / f"{folder.name}.unfinished"
        shutil.rmtree(aside, ignore_errors=True)
        aside.mkdir(parents=True)
        for source in sorted(lineitem(cache, scale).glob("*.parquet")):
            with pq.ParquetFile(source) as file:
                schema = pa.schema([_without_view(field) for field in file.schema_arrow])
                with pq.ParquetWriter(aside / source.name, schema) as writer:
                    for group in range(file.num_row_groups):
                        writer.write_table(file.read_row_group(group).cast(schema))
        aside.rename(folder)
    return folder


def nexmark(cache: Path, events: int) -> Path:
    """The folder that holds so many events of Nexmark, a Parquet file for each kind.

    Raises :class:`~benchmarks.process.PeerMissing` when the generator is not installed.
    """
    folder = cache / f"nexmark-{events}"
    if not folder.exists():
        generator = shutil.which("nexmark")
        if generator is None:
            raise PeerMissing("nexmark is not installed: cargo install nexmark --features bin")
        aside = cache / f"{folder.name}.unfinished"
        shutil.rmtree(aside, ignore_errors=True)
        aside.mkdir(parents=True)
        command = [generator, "--number", str(events), "--no-wait"]
        with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
            _write_events(process.stdout, aside)
        aside.rename(folder)
    return folder


def continued(source: Path, tables: Sequence[str], times: int) -> Path:
    """Folders with ``tables`` in which so many times as many events follow one another.

    They have later times and other ids each time, and the columns that queries ask for.
    """
    import pyarrow as pa
    import pyarrow.compute as pc
    import pyarrow.parquet as pq

    folder = source.with_name(f"{source.name}-times-{times}")
    at = pq.read_table(source / "bid.parquet", columns=["date_time"])["date_time"]
    span = at[-1].as_py() - at[0].as_py()
    for table in tables:
        if not (folder / table).exists():
            aside = folder / f"{table}.unfinished"
            shutil.rmtree(aside, ignore_errors=True)
            aside.mkdir(parents=True)
            events = pq.read_table(source / f"{table}.parquet", columns=NEXMARK_COLUMNS[table])
            for time in range(times):
                columns = {name: events[name] for name in events.column_names}
                for name in columns.keys() & NEXMARK_IDS:
                    columns[name] = pc.add(columns[name], time * IDS_APART)
                columns["date_time"] = pc.add(columns["date_time"], pa.scalar(time * span))
                target = aside / f"{time:02}.parquet"
                pq.write_table(pa.table(columns), target, row_group_size=EVENTS_PER_ROW_GROUP)
            aside.rename(folder / table)
    return folder


def nexmark_csv(source: Path) -> Path:
    """``all`` of them as CSV without a header, and a ``few``, in a folder for each kind."""
    import pyarrow.csv as pc
    import pyarrow.parquet as pq

    folder = source.with_name(f"{source.name}-csv")
    for kind, columns in NEXMARK_COLUMNS.items():
        for part, rows in (("few", FEW_ROWS), ("all", None)):
            target = folder / part / kind / "0.csv"
            if not target.exists():
                target.parent.mkdir(parents=True, exist_ok=True)
                table = pq.read_table(source / f"{kind}.parquet", columns=columns)[:rows]
                pc.write_csv(table, target, pc.WriteOptions(include_header=False))
    return folder


def rows_of(file: Path) -> int:
    """How many rows a Parquet file has."""
    import pyarrow.parquet as pq

    return pq.read_metadata(file).num_rows


def _write_events(lines: Any, folder: Path) -> None:
    """Sort JSON lines such as ``{"Bid": {…}}`` into files by kind."""
    import polars as pl
    import pyarrow.parquet as pq

    writers: dict[str, pq.ParquetWriter] = {}
    held = b""
    while (chunk := lines.read(EVENTS_CHUNK_BYTES)) or held:
        whole, newline, held = (held + chunk).rpartition(b"\n")
        events = whole.split(b"\n")
        for kind in ("Person", "Auction", "Bid"):
            start = b'{"%s":' % kind.encode()
            rows = [line[len(start) : -1] for line in events if line.startswith(start)]
            if rows:
                frame = pl.read_ndjson(b"\n".join(rows)).with_columns(
                    pl.col("date_time").cast(pl.Datetime("ms"))
                )
                table = frame.to_arrow(compat_level=pl.CompatLevel.oldest())
                if kind not in writers:
                    writers[kind] = pq.ParquetWriter(
                        folder / f"{kind.lower()}.parquet", table.schema
                    )
                writers[kind].write_table(table, row_group_size=EVENTS_PER_ROW_GROUP)
        if not newline:
            break
    for writer in writers.values():
        writer.close()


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
