"""Binds statements to a table's schema, producing the shapes and parameters that engines execute.

`arguments` turns the table API's arguments into a `template.Template`, and `normalize` computes its cache
key. `bind` resolves names and types. For each execution, `fast_bind` converts the values, `key_ranges` finds
the key ranges, and `sizes` checks the request's size.
"""
