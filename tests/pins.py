"""Checks that pins are complete: ``python -m tests.pins ENVIRONMENT_FOLDER...``.

A pinned installation resolves nothing, so it succeeds although a dependency is missing.
``pip check`` would overlook the dependencies of extras. Markers are evaluated for this interpreter.
"""

import re
import sys
import tomllib
from importlib import metadata
from pathlib import Path

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from packaging.version import Version

ROOT = Path(__file__).parent.parent
WITH_PROJECT = ("demo", "dev", "interop", "bench", "clusters", "fuzz")
"""The environments in which Laminar is built and installed."""


def read_requirements(path):
    """The requirements in a ``.in`` or ``.txt`` file, and in the files that it includes."""
    for line in path.read_text().splitlines():
        text = re.sub(r"#.*|--hash=\S+|\\$", "", line).strip()
        if text.startswith("-r "):
            yield from read_requirements(path.with_name(text.removeprefix("-r ")))
        elif text:
            yield Requirement(text)


def declared_requirements(name):
    """What ``requirements/NAME.txt`` must satisfy, by the file that declares it."""
    declared = {}
    if name != "runtime":
        declared[f"{name}.in"] = list(read_requirements(ROOT / f"requirements/{name}.in"))
    if name == "runtime" or name in WITH_PROJECT:
        settings = tomllib.loads((ROOT / "pyproject.toml").read_text())
        project = settings["project"]
        texts = project["dependencies"] + project["optional-dependencies"]["uvloop"]
        if name in WITH_PROJECT:
            texts += settings["build-system"]["requires"]
        declared["pyproject.toml"] = list(map(Requirement, texts))
    return declared


def _applies(requirement, extra=""):
    return requirement.marker is None or requirement.marker.evaluate({"extra": extra})


def unmet_requirements(declared, pins, distributions):
    """Describe each requirement, declared or of a pinned distribution, that no pin satisfies.

    ``distributions`` supply the metadata, so they must include each pinned version.
    """
    installed = {canonicalize_name(found.name): found for found in distributions}
    pins = list(filter(_applies, pins))
    versions = {canonicalize_name(pin.name): next(iter(pin.specifier)).version for pin in pins}
    pending = [("the pins", pin) for pin in pins]
    for origin, requirements in declared.items():
        pending += [(origin, requirement) for requirement in filter(_applies, requirements)]
    problems, visited = set(), set()
    while pending:
        origin, requirement = pending.pop()
        name = canonicalize_name(requirement.name)
        wanted = f"{origin} requires {name}{requirement.specifier}"
        if name not in versions:
            problems.add(f"{wanted}, which is not pinned")
        elif not requirement.specifier.contains(versions[name], prereleases=True):
            problems.add(f"{wanted}, but {versions[name]} is pinned")
        elif name not in installed or Version(installed[name].version) != Version(versions[name]):
            problems.add(f"{name} {versions[name]} is pinned, but not installed")
        else:
            for extra in ("", *requirement.extras):
                dependent = f"{name}[{extra}]" if extra else name
                if dependent not in visited:
                    visited.add(dependent)
                    pending += [(dependent, each) for each in _dependencies(installed[name], extra)]
    return sorted(problems)


def _dependencies(distribution, extra):
    """Those that ``extra`` adds; the unconditional ones if it is empty."""
    for requirement in map(Requirement, distribution.requires or ()):
        if _applies(requirement, extra) and not (extra and _applies(requirement)):
            yield requirement


def problems_of(name, environment):
    """Check ``requirements/NAME.txt`` with the metadata in the folder ``environment``."""
    folders = list(map(str, environment.glob("lib/python*/site-packages")))
    pins = read_requirements(ROOT / f"requirements/{name}.txt")
    distributions = metadata.distributions(path=folders)
    return unmet_requirements(declared_requirements(name), pins, distributions)


if __name__ == "__main__":
    report = [
        f"requirements/{folder.name}.txt: {problem}"
        for folder in map(Path, sys.argv[1:])
        for problem in problems_of(folder.name, folder)
    ]
    sys.exit("\n".join(report) or 0)
