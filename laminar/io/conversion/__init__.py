"""Conversions between Arrow types that change no value in silence.

``exact`` converts columns of text and numbers, and ``arrays`` builds nested ones. There are two
entry points, because the same value can be right for one and wrong for the other:

- ``cast`` is for files and tables, whose types are inferred or merged. The value must prove that it
  has the type: ``"00123"`` is an identifier, so it does not become a number. Nested columns keep
  their buffers.
- ``messages`` is for message formats, where the user has declared the schema. ``"00123"`` then is
  123, an integer may be a timestamp, and text becomes the nearest float. Nested columns are rebuilt
  without their nulls, so that a value hidden below a null cannot reject a message.
"""
