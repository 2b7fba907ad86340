"""Keeps cloud SDKs from querying instance metadata addresses for credentials and regions."""

_CLOSED = "127.0.0.1:1"

ENVIRONMENT = {
    "AWS_EC2_METADATA_DISABLED": "true",
    "NO_GCE_CHECK": "true",
    # deltalake and obstore ignore those switches, so their lookups go to a closed local port.
    "AWS_METADATA_ENDPOINT": f"http://{_CLOSED}",
    "AWS_EC2_METADATA_SERVICE_ENDPOINT": f"http://{_CLOSED}",
    "AZURE_MSI_ENDPOINT": f"http://{_CLOSED}",
    "AZURE_POD_IDENTITY_AUTHORITY_HOST": f"http://{_CLOSED}",
    "GCE_METADATA_HOST": _CLOSED,
    "GCE_METADATA_IP": _CLOSED,
    "GCE_METADATA_ROOT": _CLOSED,
}
