"""Sphinx settings; ``make docs`` builds the site."""

import laminar

project = "Laminar"
release = laminar.__version__
extensions = ["myst_parser", "sphinx.ext.autodoc"]
html_theme = "furo"
html_show_copyright = False
myst_heading_anchors = 4
highlight_language = "none"
autodoc_default_options = {"members": True, "undoc-members": True, "member-order": "bysource"}
autoclass_content = "both"
toc_object_entries = False  # hundreds of members would hide the sections of the API
