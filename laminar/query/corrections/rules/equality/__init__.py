"""Rules for equality."""
