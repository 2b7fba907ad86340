"""The files of a job's last stage, which are published or handed to the caller."""
