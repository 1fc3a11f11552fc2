"""Schema changes that depend on a table's rows or span several tables.

`changes` has the entry points. Each takes effect in one `Redefine`, which `attempts` prepares again after a
race. Before it, under a lock, `validation` checks existing rows and `copies` fills the hidden table that
replaces a rewritten one. `definitions` and `dependents` work on schemas alone.
"""
