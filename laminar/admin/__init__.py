"""A node's admin HTTP server: health, membership and metrics.

The package also has the page of the dashboard and of job reports. ``overview`` is the model of that
page, and the scripts in ``static/`` render it.
"""
