"""Small modules that every layer may use, such as backoff, redaction and durable renames."""
