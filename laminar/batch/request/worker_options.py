"""The worker options of batch jobs. Each field declares a keyword argument, its help and its flag.

A field of :class:`ProcessOptions` also reaches the workers, as part of ``JobSpec.process`` and
``JobSettings.process``. :class:`WorkerKeywords` repeats the names, because a type checker cannot
derive ``**options`` from a dataclass.
"""

from __future__ import annotations

import os
import textwrap
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field, fields, replace
from typing import TYPE_CHECKING, Any, Final, TypedDict, TypeVar, cast, get_args

from laminar.batch.request.sizing import Sizing
from laminar.config.places import spill_folders
from laminar.config.shuffle import Encryption
from laminar.config.sizes import size_bytes
from laminar.errors import ConfigError
from laminar.hosting.clusters.resources import checked_resources
from laminar.hosting.links.network import JobCompression, NetworkOptions
from laminar.storage.store_paths import checked_store
from laminar.support.option_names import spell

T = TypeVar("T")

if TYPE_CHECKING:
    Folders = str | os.PathLike[str] | Sequence[str | os.PathLike[str]]
    StorePath = str | os.PathLike[str]
else:
    StorePath = str
    Folders = tuple[str, ...]  # the normalized form, which msgspec can decode

CAPACITY_TIMEOUT_S: Final = 600.0


def _option(default: T, description: str, flag: str | None, **argument: Any) -> T:
    """Declare an option. ``flag`` is its usage in a command, and ``argument`` is for argparse."""
    metadata = {"description": description, "flag": flag, "argument": argument}
    return field(default=default, metadata=metadata)


@dataclass(frozen=True, kw_only=True)
class ProcessOptions:
    """The options of each worker process, as the user gave them. Raises ``ConfigError``."""

    workers: int | None = _option(
        None, "worker processes (default: as many as the cores have room for)", "--workers N"
    )
    threads: int | None = _option(
        None, "cores of each worker (default: about 4, but 1 for a map)", "--threads N"
    )
    memory_limit_bytes: int | str | None = _option(
        None,
        "memory limit for row data, per worker (default: 1GiB per thread, or 1GiB if only the "
        "number of workers is given)",
        "--memory-limit SIZE",
    )
    spill_dir: Folders | None = _option(
        None,
        "a folder on the workers for rows that exceed their memory; give several for several disks "
        "(default: TMPDIR or /var/tmp; a shuffle or map prefers the disk of a local output)",
        "--spill-dir FOLDER",
        action="append",
    )
    shuffle_store: StorePath | None = _option(
        None,
        "a shared folder or a bucket's URI for the shuffled rows of a query or a map, so that a "
        "lost worker costs only its running tasks (default: the rows stay on the workers)",
        "--shuffle-store URI",
    )

    def __post_init__(self) -> None:
        if self.shuffle_store is not None:
            store = checked_store(self.shuffle_store, "shuffle_store")
            object.__setattr__(self, "shuffle_store", store)
        if self.spill_dir is not None:  # the working directory may change before a job runs
            object.__setattr__(self, "spill_dir", spill_folders(self.spill_dir))

    @property
    def spill_dirs(self) -> tuple[str, ...]:
        """The folders of ``spill_dir``, as absolute paths without duplicates."""
        return cast("tuple[str, ...]", self.spill_dir or ())

    def refuse_shuffle_store(self) -> None:
        """Raise ``ConfigError`` if a file shuffle, which would ignore it, was given a store."""
        if self.shuffle_store is not None:
            raise ConfigError(
                "a file shuffle sends its rows straight to the output files: omit "
                f"{spell('--shuffle-store')}, which is for queries and maps"
            )

    def sizing(self, open_files: int = 1) -> Sizing:
        """The sizing of a query, or of a shuffle that writes ``open_files`` at the same time."""
        limit_bytes = size_bytes(self.memory_limit_bytes, "memory_limit_bytes")
        return Sizing(self.workers, self.threads, limit_bytes, open_files)

    def function_sizing(self) -> Sizing:
        """The sizing of a job that calls a user's function.

        The function may hold the GIL, so the default is one single-threaded process per core.
        """
        return replace(self.sizing(), threads=1 if self.threads is None else self.threads)


@dataclass(frozen=True, kw_only=True)
class HostingOptions:
    """Where the workers run, and how they use the network. Streams have these flags too."""

    on: str | None = _option(
        None,
        "run the workers on a cluster of ray, dask or kubernetes (default: on this machine)",
        "--on",
        choices=["ray", "dask", "kubernetes"],
    )
    scheduler: str | None = _option(
        None, "address of the Ray or Dask scheduler, like tcp://10.0.0.1:8786", "--scheduler ADDR"
    )
    advertise: str | None = _option(
        None,
        "address at which workers connect to this process (default: detected from the route to the "
        "cluster)",
        "--advertise HOST:PORT",
    )
    ports: str | None = _option(
        None,
        "listen only on these ports, like 9000-9100 (default: any free port)",
        "--ports FIRST-LAST",
    )
    interface: str | None = _option(
        None,
        "network interface to listen on, on every machine (default: that of the route to the "
        "cluster)",
        "--interface NAME",
    )
    wire_compression: JobCompression = _option(
        "auto",
        "compression of rows between workers (default auto: while the network is the bottleneck)",
        "--wire-compression",
        choices=get_args(JobCompression),
    )
    encryption: Encryption = _option(
        True,
        "pass False to send rows and code between machines in clear text, or 'tls-only' to encrypt "
        "them with the slower records of TLS itself",
        "--no-encryption",
        action="store_false",
        help="send rows and code between machines in clear text (default: TLS)",
    )

    @property
    def network(self) -> NetworkOptions:
        """The options for the links between the processes. Raises ``ConfigError``."""
        return NetworkOptions(self.wire_compression, self.ports, self.interface, self.encryption)


@dataclass(frozen=True, kw_only=True)
class WorkerOptions(HostingOptions, ProcessOptions):
    """All worker options of a batch job. Raises :class:`~laminar.errors.ConfigError`."""

    capacity_timeout_s: float = _option(
        CAPACITY_TIMEOUT_S,
        "how long to wait for a cluster to provide the workers that the job needs (default "
        f"{CAPACITY_TIMEOUT_S:g} seconds)",
        "--capacity-timeout SECONDS",
    )
    resources: Mapping[str, float] | None = _option(
        None,
        'what each worker reserves on Ray or Dask, such as {"GPU": 1}; a shuffle accepts none',
        flag=None,  # resources are for Python functions, which no command calls
    )

    def __post_init__(self) -> None:
        if not (timeout_s := self.capacity_timeout_s) > 0:
            raise ConfigError(
                f"{spell('--capacity-timeout')} must be more than 0 seconds, got {timeout_s!r}"
            )
        self.network  # noqa: B018 - NetworkOptions validates its arguments
        super().__post_init__()
        if self.resources is not None:
            object.__setattr__(self, "resources", checked_resources(self.resources, self.on))

    @property
    def process(self) -> ProcessOptions:
        """The options that are sent to the workers; the others concern only the driver."""
        names = [option.name for option in fields(ProcessOptions)]
        return ProcessOptions(**{name: getattr(self, name) for name in names})


def _describe_options() -> str:
    items = []
    for option in fields(WorkerOptions):
        item = f"- ``{option.name}``: {option.metadata['description']}."
        items.append(textwrap.fill(item, 96, subsequent_indent="  "))
    return "Worker options.\n\n" + "\n".join(items)


class WorkerKeywords(TypedDict, total=False):
    """The fields of :class:`WorkerOptions`, for ``**options``."""

    workers: int | None
    threads: int | None
    memory_limit_bytes: int | str | None
    spill_dir: str | os.PathLike[str] | Sequence[str | os.PathLike[str]] | None
    shuffle_store: StorePath | None
    on: str | None
    scheduler: str | None
    advertise: str | None
    ports: str | None
    interface: str | None
    wire_compression: JobCompression
    encryption: Encryption
    capacity_timeout_s: float
    resources: Mapping[str, float] | None


WorkerKeywords.__doc__ = _describe_options()
