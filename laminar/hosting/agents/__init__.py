"""Workers on other machines: ``agent`` runs them there, and ``remote`` is the driver's side."""
