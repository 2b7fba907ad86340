"""Reduces the tests of a release to those of its public behaviour.

A test is kept if every name of Laminar that it reaches, through helpers and fixtures too, is in the
release's surface record. All other top-level statements are deleted, so what remains imports with
any later layout of the internal modules. The package ``tests`` becomes ``released_tests``.
"""

import ast
import re
from collections import defaultdict
from dataclasses import dataclass, field
from pathlib import Path

PACKAGE = "released_tests"

DRIVERS = {
    "laminar.cli.main:main",
    "tests.inputs.readers:read",
    "tests.io.read.generated:query",
    "tests.io.read.generated:read_as_job",
    "tests.query.mechanisms:write_partitioned",
    "tests.query.workers:run",
    "tests.wiring:NetworkSpy",
    "tests.wiring:Proxy",
    "tests.wiring:limited",
}
"""These run a command, query or input as a user does but without starting a process, or stand in
for a network. They are written against internals, so the current ones replace the release's."""

OMITTED = re.compile(
    r"(tests\.)?(benchmarks|fuzz)\b"
    r"|tests\.(compat|conftest|dependencies|fork_server|interop|verify)\b"
    r"|tests\.(pins|test_install|test_pins|test_quick_suite|test_wheel)\b"
)
"""Modules about something else than Laminar's behaviour, or replaced by the current ones."""

_MODULE_IN_TEXT = re.compile(r"\b(?:laminar|tests)(?:\.\w+)+|\blaminar\.$")
_LAMINAR_IMPORT = re.compile(r"from (laminar[\w.]*) import (\([^)]*\)|.*)")
_PROGRAMS = {"laminar", "laminar.cli"}


@dataclass(eq=False)
class _Statement:
    """A top-level statement of a test module."""

    node: ast.stmt
    defines: set
    uses: set = field(default_factory=set)
    """The ``(module, name)`` of each global that it needs; no name stands for a whole module."""
    is_internal: bool = False
    runs_laminar: bool = False

    @property
    def is_test(self):
        return getattr(self.node, "name", "").startswith(("test_", "Test"))


def laminar_imports(tests):
    """Each ``module:name`` that the files in the folder ``tests`` import from Laminar."""
    return {
        f"{module}:{name}"
        for path in tests.rglob("*.py")
        for module, names in _LAMINAR_IMPORT.findall(path.read_text())
        for name in re.findall(r"[A-Za-z_]\w*", names)
    }


def keep_public(tests, public):
    """Rewrite the folder ``tests`` in place, and return the path that it is renamed to.

    ``public`` maps each ``module:name`` that is a public object to its promised name.
    """
    paths = {_module_name(path.relative_to(tests.parent)): path for path in tests.rglob("*.py")}
    reader = _Reader(public, paths)
    modules = {
        module: reader.statements(module, path)
        for module, path in paths.items()
        if not OMITTED.match(module)
    }
    _propagate(modules)
    for module, path in paths.items():
        kept = [
            statement
            for statement in modules.get(module, ())
            if not statement.is_internal and (statement.runs_laminar or not statement.is_test)
        ]
        if module in modules:
            path.write_text("".join(f"{ast.unparse(statement.node)}\n" for statement in kept))
        else:
            path.unlink()
    return tests.rename(tests.with_name(PACKAGE))


def _module_name(path):
    return ".".join(Path(path).with_suffix("").parts).removesuffix(".__init__")


def _propagate(modules):
    """A statement is internal, or runs Laminar, if anything that it uses does."""
    definitions, users = defaultdict(list), defaultdict(list)
    for module, statements in modules.items():
        for statement in statements:
            for name in (*statement.defines, None):
                definitions[module, name].append(statement)
    for module, statements in modules.items():
        for statement in statements:
            for key in statement.uses | _implicit_uses(module, statement):
                for used in definitions.get(key, ()):
                    users[used].append(statement)
    for quality in ("is_internal", "runs_laminar"):
        pending = [used for used in users if getattr(used, quality)]
        while pending:
            for user in users.get(pending.pop(), ()):
                if not getattr(user, quality):
                    setattr(user, quality, True)
                    pending.append(user)


def _implicit_uses(module, statement):
    """The fixtures and marks that pytest may apply to a test or a fixture."""
    parts = module.split(".")
    scopes = [module, *(".".join([*parts[:end], "conftest"]) for end in range(1, len(parts)))]
    decorators = " ".join(map(ast.unparse, getattr(statement.node, "decorator_list", ())))
    if isinstance(statement.node, ast.Assign) and "pytestmark" in statement.defines:
        decorators = ast.unparse(statement.node.value)
    if not (statement.is_test or "fixture" in decorators):
        return set()
    names = {node.arg for node in ast.walk(statement.node) if isinstance(node, ast.arg)}
    if "usefixtures" in decorators:
        names.update(re.findall(r"'(\w+)'", decorators))
    if statement.is_test:
        names.add("pytestmark")
    return {(scope, name) for scope in scopes for name in names}


class _Reader:
    """Parses test modules, and rewrites their imports."""

    def __init__(self, public, test_modules):
        self._public, self._test_modules = public, test_modules
        self._public_modules = {name.partition(":")[0] for name in public.values()} | _PROGRAMS

    def statements(self, module, path):
        statements = []
        for original in ast.parse(path.read_text()).body:
            for node in _split_import(original):
                defines = _defined_names(node)
                if "__all__" in defines:  # it would name deleted statements
                    continue
                if f"{module}:{getattr(node, 'name', '')}" in DRIVERS:
                    driver = ast.ImportFrom(module, [ast.alias(node.name)], 0)
                    statements.append(_Statement(driver, defines, runs_laminar=True))
                else:
                    statements.append(statement := _Statement(node, defines))
                    for part in ast.walk(node):
                        self._visit(module, statement, part)
        return statements

    def _visit(self, module, statement, node):
        match node:
            case ast.Name(name):
                statement.uses.add((module, name))
            case ast.Attribute(owner, name) if re.match("_[a-z]", name, re.IGNORECASE):
                is_own = ast.unparse(owner) in ("self", "os") or name in ("_replace", "_asdict")
                statement.is_internal |= not is_own
            case ast.Attribute(ast.Name("corrections"), "__file__"):
                statement.is_internal = True  # it compares the source files with a list of rules
            case ast.Constant(str(text)):
                named = set(_MODULE_IN_TEXT.findall(text))
                statement.is_internal |= not all(map(self._is_public_text, named))
            case ast.Call(function) if ast.unparse(function) in ("pytest.raises", "pytest.warns"):
                # The wording of messages may change.
                node.keywords = [keyword for keyword in node.keywords if keyword.arg != "match"]
            case ast.Import(aliases):
                for alias in aliases:
                    package = alias.name.partition(".")[0]
                    is_ours = package in ("laminar", "tests") or bool(OMITTED.match(alias.name))
                    statement.is_internal |= is_ours and alias.name not in self._public_modules
                    statement.runs_laminar |= package in ("laminar", "subprocess")
            case ast.ImportFrom(source) if source.partition(".")[0] == "laminar":
                self._import_laminar(statement, node)
            case ast.ImportFrom(source, aliases):
                paths = [f"{source}.{alias.name}" for alias in aliases]
                statement.is_internal |= any(map(OMITTED.match, paths))
                if source.partition(".")[0] == "tests":
                    for alias, path in zip(aliases, paths, strict=True):
                        is_module = path in self._test_modules
                        statement.uses.add((path, None) if is_module else (source, alias.name))
                    node.module = PACKAGE + source.removeprefix("tests")

    def _import_laminar(self, statement, node):
        """Import a public object by its public name, because internal modules move."""
        statement.runs_laminar = True
        names = [f"{node.module}:{alias.name}" for alias in node.names]
        promised = [name if name in DRIVERS else self._public.get(name) for name in names]
        sources = {name.partition(":")[0] for name in promised if name}
        if None in promised or len(sources) > 1:
            statement.is_internal = True
            return
        (node.module,) = sources
        for alias, name in zip(node.names, promised, strict=True):
            alias.asname, alias.name = alias.asname or alias.name, name.partition(":")[2]

    def _is_public_text(self, path):
        """Whether a dotted name in a string, such as a script or a patch target, is public."""
        return path in self._public_modules or ":".join(path.rsplit(".", 1)) in self._public


def _split_import(node):
    """One statement for each imported name, so that each is kept or deleted on its own."""
    if isinstance(node, ast.ImportFrom):
        return [ast.ImportFrom(node.module, [alias], 0) for alias in node.names]
    return [node]


def _defined_names(node):
    if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef | ast.ClassDef):
        is_automatic = "autouse" in " ".join(map(ast.unparse, node.decorator_list))
        return {node.name, "pytestmark"} if is_automatic else {node.name}
    names = set()
    for part in ast.walk(node):
        match part:
            case ast.alias(name, asname):
                names.add(asname or name.partition(".")[0])
            case ast.Name(name, ast.Store()) | ast.FunctionDef(name):
                names.add(name)
    if isinstance(node, ast.Assign):  # without the variables of its comprehensions
        targets = (part for target in node.targets for part in ast.walk(target))
        return {part.id for part in targets if isinstance(part, ast.Name)}
    return names
