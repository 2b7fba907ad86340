"""What a forked child may not use: the objects and descriptors of its parent.

A fork copies a node without the threads that run it, and shares its sockets and files.

Invariant: a child never acts on its parent's peers, workers or files, and never keeps one of its
ports, connections, pipes or locks open. It may read rows that are complete and need no thread.

All the work happens in the child, at the fork, so the parent's calls pay nothing.
"""

from __future__ import annotations

import os
import threading
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from functools import cache
from typing import Any, Final, NamedTuple, Protocol, TypeVar
from weakref import WeakKeyDictionary, WeakSet

from laminar.errors import ClosedError, LaminarError

FORK_DELAY_MAX_S: Final = 5.0
"""How long a fork waits for :func:`no_fork`. Other libraries' hooks may hold what that needs."""

_CLOSING_METHODS: Final = frozenset({"close", "aclose"})
_PF_FORKNOEXEC: Final = 0x40


class HasDescriptor(Protocol):
    """A socket or a file."""

    def fileno(self) -> int:
        """The descriptor; -1 or ``ValueError`` once it is closed."""


class Descriptor:
    """The result of ``os.open``, for :func:`open_private`. Unlike a file, it may be a folder."""

    def __init__(self, path: os.PathLike[str], flags: int) -> None:
        self._number = os.open(path, flags, 0o666)

    def fileno(self) -> int:
        """The descriptor; -1 once it is closed."""
        return self._number

    def close(self) -> None:
        """Close the descriptor."""
        with no_fork():
            number, self._number = self._number, -1
            os.close(number)


class _Refusal(NamedTuple):
    """The arguments of :func:`refuse_after_fork`."""

    noun: str
    properties: tuple[str, ...]
    unless: Callable[[Any], bool] | None


_T = TypeVar("_T")
_File = TypeVar("_File", bound=HasDescriptor)

_lock = threading.RLock()
_private_files: WeakSet[HasDescriptor] = WeakSet()
_own_objects: WeakKeyDictionary[Any, _Refusal] = WeakKeyDictionary()
_inherited_objects: dict[int, object] = {}
"""By ``id``. They stay alive, because their finalizers would clean up for the parent."""


def no_fork() -> AbstractContextManager[object]:
    """Delay the forks of other threads during a short block that opens or closes a descriptor."""
    return _lock


def keep_private(*files: HasDescriptor) -> None:
    """Withhold sockets or files from forked children, whose copies become ``/dev/null``."""
    with _lock:
        _private_files.update(files)


def open_private(open_file: Callable[[], _File]) -> _File:
    """Open a socket or file and :func:`keep_private`, with no fork in between."""
    with _lock:
        keep_private(file := open_file())
    return file


def share_with_children(file: HasDescriptor) -> None:
    """Undo :func:`keep_private`."""
    with _lock:
        _private_files.discard(file)


def refuse_after_fork(
    instance: _T, noun: str, *properties: str, unless: Callable[[_T], bool] | None = None
) -> _T:
    """Make a forked child's copy of ``instance`` raise ``ClosedError``, which calls it ``noun``.

    Its public attributes and the named ``properties`` stay readable. Methods that close it or leave
    its block must return at once if it :func:`is_inherited`. The child calls ``unless`` with its
    copy, and leaves that usable if the result is true.
    """
    with _lock:
        _own_objects[instance] = _Refusal(noun, properties, unless)
    return instance


def is_free(lock: Any) -> bool:
    """Whether no other thread holds ``lock``. In a child, such a thread never releases it."""
    if not lock.acquire(blocking=False):
        return False
    lock.release()
    return True


def is_inherited(instance: object) -> bool:
    """Whether ``instance`` was passed to :func:`refuse_after_fork` in an ancestor process."""
    return id(instance) in _inherited_objects


def is_fork() -> bool:
    """Whether this process was forked, and has executed no program since. Only Linux can tell."""
    try:
        with open("/proc/self/stat", "rb") as file:
            flags = int(file.read().rpartition(b")")[2].split()[6])
    except OSError:
        return False
    return bool(flags & _PF_FORKNOEXEC)


def unless_forked(clean_up: Callable[[], object]) -> Callable[[], None]:
    """Return a function that calls ``clean_up`` in this process, and does nothing in a child."""
    pid = os.getpid()

    def call() -> None:
        if os.getpid() == pid:
            clean_up()

    return call


def inherited_error(noun: str) -> ClosedError:
    """The error for a call of an object that a fork has copied."""
    return ClosedError(
        f"this {noun} belongs to the parent process, and does not work after a fork: create "
        "another one in the child"
    )


@cache
def _refusing_class(kind: type, noun: str) -> type:
    # Private attributes are refused too, which stops methods that were bound before the fork.
    def get_attribute(self: object, name: str) -> object:
        attributes = object.__getattribute__(self, "__dict__")
        if name in attributes and not name.startswith("_"):
            return attributes[name]
        is_known = name in attributes or hasattr(kind, name)
        if is_known and not name.startswith("__") and name not in _CLOSING_METHODS:
            raise inherited_error(noun)
        return object.__getattribute__(self, name)

    return type(kind.__name__, (kind,), {"__slots__": (), "__getattribute__": get_attribute})


def _disown_objects() -> None:
    inherited = list(_own_objects.items())
    _own_objects.clear()
    refused = []
    for instance, refusal in inherited:  # first, because a property reads other objects
        _inherited_objects[id(instance)] = instance
        if refusal.unless is None or not refusal.unless(instance):
            refused.append((instance, refusal.noun))
        for name in refusal.properties:
            with suppress(LaminarError):  # it is not open, so the property has no value
                vars(instance)[name] = getattr(instance, name)
    for instance, noun in refused:
        instance.__class__ = _refusing_class(instance.__class__, noun)


def _disown_files() -> None:
    descriptors = []
    for file in _private_files:
        with suppress(ValueError):  # it is closed
            descriptors.append(file.fileno())
    _private_files.clear()
    if descriptors := [descriptor for descriptor in descriptors if descriptor >= 0]:
        # The numbers stay taken: the objects that have them would otherwise close another file.
        with open(os.devnull, "r+b", buffering=0) as placeholder:
            for descriptor in descriptors:
                os.dup2(placeholder.fileno(), descriptor, inheritable=False)


def _before_fork() -> None:
    _lock.acquire(timeout=FORK_DELAY_MAX_S)


def _after_fork_in_parent() -> None:
    with suppress(RuntimeError):  # the wait for it has timed out
        _lock.release()


def _after_fork_in_child() -> None:
    global _lock  # noqa: PLW0603 - the thread that holds it may not exist here
    _lock = threading.RLock()
    try:
        _disown_objects()
    finally:
        _disown_files()


os.register_at_fork(
    before=_before_fork, after_in_parent=_after_fork_in_parent, after_in_child=_after_fork_in_child
)
