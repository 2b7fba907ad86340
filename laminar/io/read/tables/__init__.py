"""Delta and Iceberg tables as input: their libraries plan, the Parquet reader reads."""
