"""The network between the processes of a job: addresses, settings and failed links."""
