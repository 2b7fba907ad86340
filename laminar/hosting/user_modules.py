"""Decides which modules are the user's own, and sends their source to the workers."""

from __future__ import annotations

import base64
import importlib.util
import inspect
import json
import logging
import os
import pkgutil
import re
import sys
import sysconfig
import zlib
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cache
from importlib.abc import MetaPathFinder
from importlib.machinery import ModuleSpec, PathFinder, SourceFileLoader
from pathlib import Path
from types import CodeType, ModuleType
from typing import Final, NamedTuple

log = logging.getLogger(__name__)

SOURCE_BYTES_MAX: Final = 32 << 20
_DOTTED_NAME: Final = re.compile(r"\w+(\.\w+)*")
_IMPORT: Final = re.compile(r"\n[ \t]*+(?:from +([\w.]+) +import\b|import +([\w., ]+))")
"""Starts with a literal, which is several times faster to find than the start of a line."""


class _Module(NamedTuple):
    file: str | None
    """None for a namespace package."""
    is_package: bool
    source: str
    """The file's bytes as Latin-1, which preserves any encoding."""


def pack_modules(*, is_remote: bool = True) -> str:
    """The modules that this program imports and that are not installed, for a worker.

    A local worker gets only those that ``sys.path`` does not lead to. Airflow loads a DAG file
    under a made-up name, and Celery removes a task module's folder from the path after the import.
    """
    modules: dict[str, _Module] = {}
    size = 0
    for name, module in _user_modules(is_remote=is_remote):
        size += len(module.source)
        if size > SOURCE_BYTES_MAX:
            log.warning(
                "your modules exceed %d MiB and are not sent: install them on every machine",
                SOURCE_BYTES_MAX >> 20,
            )
            return ""
        modules[name] = module
    if not modules:
        return ""
    return base64.b64encode(zlib.compress(json.dumps(modules).encode(), 1)).decode()


def module_sources(imported: Iterable[str] = ()) -> dict[str, str]:
    """The source of each module that :func:`pack_modules` would send after ``imported``."""
    return {name: module.source for name, module in _user_modules(imported)}


def user_modules_among(texts: Iterable[str]) -> Iterator[str]:
    """The texts that name a module of the user, and so may be passed to ``import_module``."""
    names = list(filter(_DOTTED_NAME.fullmatch, texts))
    path_entries: Sequence[object] = sys.path
    for entry in path_entries:
        if not isinstance(entry, str):
            continue
        try:
            folder = os.path.abspath(entry)
            if _is_installed(folder):
                continue
            entries = set(os.listdir(folder))
        except OSError:  # an archive, or a folder that Python cannot import from either
            continue
        for name in names:
            if f"{name}.py" in entries or name.partition(".")[0] in entries:
                path = os.path.join(folder, *name.split("."))
                if os.path.isfile(f"{path}.py") or os.path.isfile(f"{path}/__init__.py"):
                    yield name


@cache
def install_modules(packed: str) -> None:
    """Make the result of :func:`pack_modules` importable in this process."""
    if packed:
        entries = json.loads(zlib.decompress(base64.b64decode(packed)))
        modules = {name: _Module(*fields) for name, fields in entries.items()}
        sys.meta_path.insert(0, _Finder(modules))


def _user_modules(
    imported: Iterable[str] = (), *, is_remote: bool = True
) -> Iterator[tuple[str, _Module]]:
    pending = [spec for name in imported if name for spec in _along_path(name)]
    searched: set[tuple[str, str]] = set()
    for loaded in list(sys.modules.values()):
        if issubclass(type(loaded), ModuleType):
            fields = object.__getattribute__(loaded, "__dict__")  # does not load a lazy module
            if isinstance(spec := fields.get("__spec__"), ModuleSpec):
                pending.append(spec)
            elif is_remote and str(fields.get("__file__")).endswith(".py"):  # a script
                pending += _imports(_read(str(fields["__file__"])) or "", searched)
    seen = {"__main__"}
    is_on_path = cache(_is_on_path)
    while pending:
        spec = pending.pop()
        if spec is None or spec.name in seen:
            continue
        seen.add(spec.name)
        if not _is_users(spec) or (not is_remote and is_on_path(spec.name.partition(".")[0])):
            continue
        source = _read(spec.origin) if spec.origin else ""
        if source is None:
            continue
        folders = spec.submodule_search_locations
        yield spec.name, _Module(spec.origin, folders is not None, source)
        pending += _imports(source, searched, spec.parent)
        for child in pkgutil.iter_modules(list(folders or ()), f"{spec.name}."):
            pending.append(child.module_finder.find_spec(child.name, None))


def _is_on_path(name: str) -> bool:
    """Whether a new process with this ``sys.path`` would import the same top-level module."""
    if name not in sys.modules:
        return True  # it is yet to be imported, by the usual rules
    found = PathFinder.find_spec(name)
    loaded = getattr(sys.modules[name], "__spec__", None)
    return found is not None and (loaded is None or found.origin == loaded.origin)


def _read(file: str) -> str | None:
    try:
        with open(file, "rb", buffering=0) as opened:
            return opened.readall().decode("latin-1")
    except OSError:  # deleted or in an archive; a worker that lacks it reports the failed import
        return None


def _imports(
    source: str, searched: set[tuple[str, str]], parent: str | None = None
) -> Iterator[ModuleSpec | None]:
    """The modules that ``source`` has yet to import, for example inside a function.

    Skips the statements in ``searched``, and adds the others: each costs a search of ``sys.path``.
    """
    for written, listed in _IMPORT.findall(f"\n{source}"):
        try:
            package = importlib.util.resolve_name(written, parent)
        except ImportError:  # a relative import that would fail
            continue
        if (package, listed) in searched:
            continue
        searched.add((package, listed))
        for name in re.findall(r"(?:^|,) *(\w[\w.]*)", package or listed):
            if name not in sys.modules:
                yield from _along_path(name)


def _along_path(dotted_name: str) -> Iterator[ModuleSpec | None]:
    """A module and its packages, without an import. ``pkgutil`` lists no namespace package."""
    name, *children = dotted_name.split(".")
    if name in sys.modules:
        spec = inspect.getattr_static(sys.modules[name], "__spec__", None)
    else:
        spec = importlib.util.find_spec(name)
        yield spec
    for child in children:
        if not isinstance(spec, ModuleSpec) or not _is_users(spec):
            return
        name = f"{name}.{child}"
        finders = filter(None, map(pkgutil.get_importer, spec.submodule_search_locations or ()))
        spec = next(filter(None, [finder.find_spec(name, None) for finder in finders]), None)
        if name not in sys.modules:
            yield spec


def _is_users(spec: ModuleSpec) -> bool:
    if spec.name.partition(".")[0] == "laminar":
        return False
    if spec.origin is not None:
        return is_users_file(spec.origin)
    folders = list(spec.submodule_search_locations or ())
    return bool(folders) and not any(map(_is_installed, folders))


@cache
def is_users_file(file: str) -> bool:
    """Whether ``file`` is Python source that belongs to no installed package."""
    return file.endswith(".py") and not _is_installed(os.path.dirname(file))


@cache
def _is_installed(path: str) -> bool:
    folder = Path(path)
    if folder.name in ("site-packages", "dist-packages"):
        return True
    if str(folder) in sys.path and any(folder.glob("*.dist-info")):  # pip install --target
        return True
    if folder != folder.parent and _is_installed(str(folder.parent)):
        return True
    return folder == Path(sysconfig.get_path("stdlib"))


@cache
def counts_in_digest(path: str) -> bool:
    """Whether the digest of a function covers the code at ``path`` as the user's.

    Map manifests store that digest, so this rule cannot follow :func:`_is_installed`. It includes
    packages from ``pip install --target``, and excludes a folder such as ``my-packages``.
    """
    is_standard = path.startswith(("<frozen ", sysconfig.get_path("stdlib")))
    return not is_standard and "-packages" not in path


class _Finder(MetaPathFinder):
    """Prefers the driver's source to a copy on this machine, which may be out of date."""

    def __init__(self, modules: Mapping[str, _Module]) -> None:
        self._modules = modules

    def find_spec(
        self, fullname: str, path: Sequence[str] | None, target: ModuleType | None = None
    ) -> ModuleSpec | None:
        if (module := self._modules.get(fullname)) is None:
            return None
        finders = (finder for finder in sys.meta_path if not isinstance(finder, _Finder))
        local_specs = (finder.find_spec(fullname, path, target) for finder in finders)
        local = next(filter(None, local_specs), None)
        if module.file is None:
            return local or ModuleSpec(fullname, None, is_package=True)
        # The location of a local copy leads to its data files and extension modules.
        file = local.origin if local and local.origin else module.file
        if local and _read(file) == module.source:
            return local
        return importlib.util.spec_from_file_location(
            fullname,
            file,
            loader=_Loader(fullname, file, module.source),
            submodule_search_locations=[str(Path(file).parent)] if module.is_package else None,
        )


class _Loader(SourceFileLoader):
    def __init__(self, name: str, file: str, source: str) -> None:
        super().__init__(name, file)
        self._source = source.encode("latin-1")

    def get_data(self, path: str) -> bytes:
        return self._source if path == self.path else super().get_data(path)

    def get_code(self, fullname: str) -> CodeType:
        """Bypass the bytecode cache, which belongs to the local copy."""
        return compile(self._source, self.path, "exec", dont_inherit=True)
