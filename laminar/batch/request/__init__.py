"""What the caller asks for: options, inputs and workers, validated as a ``JobSpec``."""
