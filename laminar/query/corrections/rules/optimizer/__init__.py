"""Rules for optimizer."""
