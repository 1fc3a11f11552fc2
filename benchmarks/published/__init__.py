"""The figures of the README and the manual.

`runs` lists the commands, and `figures` selects from their output what ``results.json`` keeps. `pages` writes
those figures into the passages that ``passages.toml`` lists.
"""
