"""The SQL for each family of Ibis operations, where Ibis has none or a wrong one."""
