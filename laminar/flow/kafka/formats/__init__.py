"""Message formats: JSON, and Avro with a schema registry."""
