"""Object storage services: S3, Google Cloud Storage and Azure."""
