import anyio

from laminar.error_groups import root_cause
from laminar.errors import InputError, PeerLostError


def test_root_cause_prefers_the_original_error_to_its_consequences():
    lost, broken = PeerLostError("gone"), anyio.BrokenResourceError()
    for leaves in ([broken, lost], [lost, broken]):
        assert root_cause(ExceptionGroup("", leaves)) is lost
    unreadable = InputError("no Parquet")
    for leaves in ([lost, unreadable], [unreadable, lost]):
        assert root_cause(ExceptionGroup("", leaves)) is unreadable
    bug = ZeroDivisionError()
    assert root_cause(ExceptionGroup("", [broken, ExceptionGroup("", [lost, bug])])) is bug
