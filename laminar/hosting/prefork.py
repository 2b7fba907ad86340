"""A local host whose first workers are forked, so that their libraries are imported only once.

Forking is safe only in a process that Laminar owns, before it has threads or an event loop. In any
other state, and for replacements, workers start as new interpreters.
"""

from __future__ import annotations

import codecs
import gc
import json
import locale
import logging
import os
import signal
import sys
import traceback
from collections.abc import Callable, Iterable, Sequence
from importlib import import_module
from typing import Final, NoReturn, TextIO, cast

import anyio

from laminar.hosting.links.network import DEFAULT_OPTIONS, NetworkOptions
from laminar.hosting.local import ChildProcess, LocalHost, library_settings
from laminar.hosting.piped_process import PipedProcess, open_pipes

FILES_PER_WORKER: Final = 4
FILES_SPARE: Final = 64

_log = logging.getLogger(__name__)


class PreforkHost(LocalHost):
    """Hands out forked workers first. Leaving the block kills those that were not used."""

    def __init__(
        self, workers: int, module: str, options: NetworkOptions = DEFAULT_OPTIONS, *further: str
    ) -> None:
        """``module`` is a package whose ``__main__.load()`` returns the worker's entry point.

        That also imports the ``further`` modules.
        """
        super().__init__(workers, options)
        self._module = module
        self._idle: list[PipedProcess] = []
        if not can_fork(workers):
            return
        os.environ.update({**library_settings(), **os.environ})
        os.environ["JE_ARROW_MALLOC_CONF"] += ",background_thread:false"  # a fork has one thread
        # An interrupt in an extension module's import would surface as an unrelated error.
        mask = signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGINT])
        try:
            os.close(os.pidfd_open(os.getpid()))
            main = import_module(f"{module}.__main__").load(*further)
            while len(self._idle) < workers and _is_single_threaded():
                self._idle.append(_fork(main, mask))
        except (OSError, ImportError, MemoryError) as error:
            _log.debug("cannot fork workers, starting new interpreters: %s", error)
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, mask)

    async def __aexit__(self, *_: object) -> None:
        while self._idle:
            self._idle.pop().discard()

    async def start(self, name: str, module: str, arguments: Sequence[str] = ()) -> ChildProcess:
        if module != self._module or not self._idle:
            return await super().start(name, module, arguments)
        child = ChildProcess(name, self._idle.pop(0))
        with anyio.CancelScope(shield=True):
            argv = json.dumps([module, *arguments]).encode()
            await child.write(argv + b"\n" + self.network.encode())
        return child


def can_fork(workers: int) -> bool:
    """Whether forks of this process would behave like newly started workers."""
    encodings = (sys.getfilesystemencoding(), locale.getpreferredencoding(False))
    return (
        hasattr(os, "pidfd_open")
        and "pyarrow" not in sys.modules  # it chooses its allocator on import
        and all(codecs.lookup(name).name == "utf-8" for name in encodings)
        and signal.getsignal(signal.SIGCHLD) == signal.SIG_DFL  # or exit codes are discarded
        and FILES_PER_WORKER * workers + FILES_SPARE < os.sysconf("SC_OPEN_MAX")
        and _is_single_threaded()
    )


def _is_single_threaded() -> bool:
    """Counts the threads of native libraries too."""
    return os.path.isdir("/proc/self/task") and len(os.listdir("/proc/self/task")) == 1


def _fork(main: Callable[[], None], mask: Iterable[int]) -> PipedProcess:
    with open_pipes() as (pipes, streams):
        gc.freeze()  # a collection would copy every page that holds an object
        pid = os.fork()
        if not pid:
            _run_child(main, streams, mask)
    return PipedProcess(pid, pipes)


def _run_child(main: Callable[[], None], streams: Sequence[int], mask: Iterable[int]) -> NoReturn:
    """Wait for the arguments and run ``main``. Never returns into the parent's stack."""
    try:
        os.setsid()
        for number, end in enumerate(streams):
            os.dup2(end, number)
        # A sibling would not see the end of its input while this process holds that pipe.
        os.closerange(3, 1 + max(map(int, os.listdir("/proc/self/fd"))))
        sys.stdin, sys.stdout, sys.stderr = (
            cast(TextIO, os.fdopen(number, mode, 1, "utf-8", "backslashreplace", closefd=False))
            for number, mode in enumerate("rww")
        )
        signal.pthread_sigmask(signal.SIG_SETMASK, mask)
        with open(0, "rb", buffering=0, closefd=False) as unbuffered:  # the rest is the worker's
            line = unbuffered.readline()
        if line:
            sys.argv = json.loads(line)
            main()
        os._exit(0)
    except BaseException:  # noqa: BLE001 - reported as the interpreter would
        traceback.print_exc()
    finally:
        os._exit(1)
