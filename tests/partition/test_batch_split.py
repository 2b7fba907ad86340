"""A split keeps every row, or is refused."""

import numpy as np
import pyarrow as pa
import pytest

from laminar.errors import ConfigError
from laminar.partition.keyless_partitioners import CustomPartitioner


@pytest.mark.parametrize("nodes", [2, 9])
@pytest.mark.parametrize("wrong", [-256, -1, 9, 256])
def test_node_index_out_of_range_is_refused(nodes, wrong):
    names = [f"n{number}" for number in range(nodes)]
    partitioner = CustomPartitioner(lambda _: np.array([0, wrong, 1]), names)
    with pytest.raises(ConfigError, match=f"indices 0 to {nodes - 1}, but returned .*{wrong}"):
        partitioner.split(pa.record_batch({"k": [1, 2, 3]}))
