from tests.iceberg_catalog import catalog
from tests.inputs.clouds import azure, azure_service, cloud, gcs_address, google
from tests.inputs.readers import read

__all__ = ["azure", "azure_service", "catalog", "cloud", "gcs_address", "google", "read"]
