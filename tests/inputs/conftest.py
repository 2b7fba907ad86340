from tests.iceberg_catalog import catalog
from tests.inputs.readers import read

__all__ = ["catalog", "read"]
