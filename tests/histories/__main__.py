"""Runs seeds of the history test, and prints how to repeat those that fail."""

import os
import shutil
import sys
from contextlib import ExitStack
from functools import cache, partial
from multiprocessing.util import Finalize
from pathlib import Path
from tempfile import TemporaryDirectory

from tests import no_metadata, postgres_server
from tests.histories.launcher import Launcher
from tests.histories.plan import history_of, is_staged, uses_bucket
from tests.histories.programs import BATCH_KINDS
from tests.seed_runner import Simulator, run_simulator, seed_parser

REQUIRED = [
    *(*BATCH_KINDS, "stream", "overlap", "overlap in commit"),
    *(
        f"{action} at {phase}"
        for action in ("pause", "kill", "fail")
        for phase in ("any", "call", "saved", "publish", "table")
    ),
]
"""Phases are recognised by file names, so a renamed file could otherwise end their coverage."""

COVERAGE_SEEDS_MIN = 500


@cache
def resources():
    """Closed when this process exits. The processes of a pool run no ``atexit`` hooks."""
    stack = ExitStack()
    Finalize(None, stack.close, exitpriority=0)
    return stack


@cache
def launcher():
    started = Launcher()
    resources().callback(started.close)
    return started


@cache
def minio():
    from tests.interop.test_minio import Minio

    folder = Path(resources().enter_context(TemporaryDirectory(prefix="history-minio-")))
    server = resources().enter_context(Minio(folder))
    server.restart()
    return server


@cache
def postgres():
    return resources().enter_context(postgres_server.Postgres("fsync=off"))


def show(arguments, line):
    is_operation = line.startswith(" " * 6)
    is_fault = "<-" in line
    if arguments.end is None and (arguments.operations or is_fault or not is_operation):
        print(line, flush=True)


def run(arguments, seed):
    from tests.histories.execution import run_history  # its readers do not survive a fork

    history = history_of(seed, basic_api=arguments.basic_api)
    uses_postgres = history.target.format == "postgres"
    if arguments.local and (uses_bucket(seed) or uses_postgres):
        return ["skipped"]
    kinds = [None, "streams" if history.is_stream else "batch", is_staged(seed) and "staged"]
    if arguments.only not in kinds:
        return ["skipped"]
    server = minio() if uses_bucket(seed) else None
    database = postgres() if uses_postgres else None
    return run_history(history, launcher(), server, partial(show, arguments), database)


def main():
    parser = seed_parser(__doc__)
    parser.add_argument("--local", action="store_true", help="skip the seeds that need a server")
    parser.add_argument(
        "--only", choices=["batch", "streams", "staged"], help="skip the other seeds"
    )
    parser.add_argument("--operations", action="store_true", help="replay with every operation")
    parser.add_argument(
        "--basic-api", action="store_true", help="use only arguments that earlier releases have"
    )
    arguments = parser.parse_args()
    if not arguments.local and shutil.which("minio") is None:
        parser.error("minio is not on the path (conda-forge: minio-server); or pass --local")
    if not arguments.local and postgres_server.programs() is None:
        parser.error(f"{postgres_server.MISSING}; or pass --local")
    os.environ.update(no_metadata.ENVIRONMENT)
    command = "python -m tests.histories" + (" --basic-api" if arguments.basic_api else "")
    run_seed = partial(run, arguments)
    required = () if arguments.only else REQUIRED
    simulator = Simulator(command, run_seed, run_seed, required, {}, COVERAGE_SEEDS_MIN)
    return run_simulator(simulator, arguments)


if __name__ == "__main__":
    sys.exit(main())
