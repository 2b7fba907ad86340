"""``make test`` runs tests of every package."""

import ast
import pkgutil
import re
from pathlib import Path

import pytest

import laminar

TESTS = Path(__file__).parent
PACKAGES = [module.name for module in pkgutil.iter_modules(laminar.__path__) if module.ispkg]
OTHER_PLACES = {
    "blocking": "test_blocking.py",
    "config": "test_config.py",
    "ibis": "ibis_backend/test_*.py",
}
LEFT_OUT = re.compile(r"\bmark\.(slow|nightly|interop|tpc)\b")


def has_quick_test(file):
    statements = ast.parse(file.read_text()).body
    for statement in statements:
        if isinstance(statement, ast.Assign) and ast.unparse(statement.targets[0]) == "pytestmark":
            if LEFT_OUT.search(ast.unparse(statement)):
                return False
        elif getattr(statement, "name", "").startswith("test_"):
            decorators = " ".join(map(ast.unparse, statement.decorator_list))
            if not LEFT_OUT.search(decorators):
                return True
    return False


@pytest.mark.parametrize("package", PACKAGES)
def test_the_package_has_a_quick_test(package):
    pattern = OTHER_PLACES.get(package, f"{package}/**/test_*.py")
    assert any(map(has_quick_test, sorted(TESTS.glob(pattern))))
