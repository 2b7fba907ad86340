"""Rules for scalars."""
