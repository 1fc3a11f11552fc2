"""Resolve the predicate of an option, such as ``where`` or ``replace_where``, as ``frame.where`` would.

The store evaluates every predicate, but its SQL differs from Spark's, and it computes in UTC. A predicate
that means the same in both is used as written. Spark resolves any other, and the result is translated. Where
neither is possible, the predicate is refused.

Reading order: resolution, doubts, sessions, catalyst, translation and zones.
"""
