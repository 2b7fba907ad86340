"""Rules for windows."""
