"""Divides the stages of a query into tasks, by the sizes of their inputs. Pure."""
