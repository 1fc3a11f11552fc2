"""``--check``: examine a source before it is followed, without changing it.

Read `inspection` first. It uses `privileges`, `proposal`, `rehearsal` and `sizing`, and returns a `report`.
"""
