from hypothesis import given
from hypothesis import strategies as st

from laminar.io.read.plan import PACKED_MAX, Split, pack


@given(st.lists(st.integers(0, 100), max_size=600), st.integers(1, 4))
def test_small_splits_are_packed_and_none_is_lost(sizes, workers):
    splits = [Split(str(i), "csv", (0,), None, size, "") for i, size in enumerate(sizes)]
    packs = list(pack(splits, workers))
    assert [split for of in packs for split in of] == splits
    for of in packs:
        assert 1 <= len(of) <= PACKED_MAX
        assert len(of) == 1 or sum(split.size_bytes for split in of) <= sum(sizes) / (12 * workers)


def test_a_thousand_small_files_are_a_few_packs():
    splits = [Split(str(i), "csv", (0,), None, 10, "") for i in range(1_000)]
    assert len(list(pack(splits, 2))) == 25
