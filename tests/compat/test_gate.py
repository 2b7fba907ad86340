"""The gate keeps exactly the tests of public behaviour, and exactly the listed ones must fail."""

import re
from textwrap import dedent

import pytest

from tests.compat import gate, public_tests
from tests.compat.releases import RELEASES

PUBLIC = {"laminar:Data": "laminar:Data", "laminar.old_home:Data": "laminar:Data"}
FILES = {
    "helpers.py": """
        from laminar.gone import Secret
        from laminar.old_home import Data
        def public(): return Data
        def internal(): return Secret
        def indirect(): return internal()
    """,
    "conftest.py": "raise AssertionError('the current one applies')",
    "area/conftest.py": """
        import pytest
        from tests.helpers import indirect
        @pytest.fixture
        def secret(): return indirect()
    """,
    "area/test_all.py": """
        import pytest
        import laminar
        from tests.helpers import indirect, public
        def test_moved_name(): assert public() is laminar.Data
        def test_wording():
            with pytest.raises(laminar.ConfigError, match="earlier words"): laminar.NodeConfig("")
        def test_wrong_result(): assert laminar.__version__ == "0"
        def test_helper(): assert laminar and indirect()
        def test_fixture(secret): assert laminar
        def test_attribute(): assert laminar.Data._private
        def test_patch(monkeypatch): monkeypatch.setattr("laminar.gone.LIMIT", laminar)
        def test_without_laminar(): assert False
    """,
    "area/test_automatic.py": """
        import pytest
        import laminar
        @pytest.fixture(autouse=True)
        def prepare(secret): pass
        def test_automatic_fixture(): assert laminar
    """,
    "area/test_marked.py": """
        import pytest
        import laminar
        pytestmark = pytest.mark.usefixtures("secret")
        def test_fixture_of_the_module(): assert laminar
    """,
}


@pytest.fixture
def tests(tmp_path):
    for name, text in FILES.items():
        (path := tmp_path / "tests" / name).parent.mkdir(exist_ok=True)
        path.write_text(dedent(text))
    return public_tests.keep_public(tmp_path / "tests", PUBLIC)


def test_a_test_that_reaches_an_internal_name_is_deleted(tests):
    text = "".join(path.read_text() for path in tests.rglob("*.py"))
    assert re.findall(r"def test_(\w+)", text) == ["moved_name", "wording", "wrong_result"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("listed", "exit_code"),
    [
        ([], 1),
        (["wrong_result"], 0),
        (["wrong_result", "moved_name"], 1),
        (["wrong_result", "missing"], 1),
    ],
)
def test_exactly_the_listed_tests_must_fail(tests, tmp_path, listed, exit_code):
    names = [f"tests/area/test_all.py::test_{name}" for name in listed]
    (tmp_path / "list.toml").write_text(f"[[corrected]]\nwrong_result = 'Zero.'\ntests = {names}")
    assert gate.run(tests, tmp_path / "list.toml", "-q") == exit_code


def test_a_sample_has_every_file_before_a_second_test_of_any():
    names = [f"big.py::test_a[{n}]" for n in range(50)] + ["big.py::test_b", "small.py::test_c"]
    chosen = gate.sample(names, 3)
    assert chosen == gate.sample(reversed(names), 3)
    assert {name.partition("[")[0][-1] for name in chosen} == {"a", "b", "c"}


def test_each_list_belongs_to_a_release_and_gives_reasons():
    for path in gate.CORRECTED.iterdir():
        assert path.stem in RELEASES
        assert all(gate.corrected_results(path).values())
