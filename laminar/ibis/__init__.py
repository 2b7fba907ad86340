"""The backend behind ``ibis.laminar.connect``. It uses only the public API of a context."""
