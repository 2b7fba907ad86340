"""Planning of the inputs of a batch job: schema, splits and the checks that precede a run."""
