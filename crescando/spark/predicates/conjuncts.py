"""Divide a predicate in Spark's SQL at its outermost ANDs, so that each part can be resolved alone."""

import re

_TOKEN = re.compile(r"""'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*"|`[^`]*`|--|/\*|[\w.]+|\S""", re.DOTALL)
_DEPTHS = {"(": 1, "[": 1, "CASE": 1, ")": -1, "]": -1, "END": -1}


def conjuncts(written: str) -> list[str]:
    """Return the parts of a predicate that Spark accepts, or only the whole if they are not certain.

    >>> conjuncts("n BETWEEN 1 AND 5 AND (a AND b)")
    ['n BETWEEN 1 AND 5', '(a AND b)']
    """
    parts: list[str] = []
    start = depth = n_open_ranges = 0
    for found in _TOKEN.finditer(written):
        token = found[0].upper()
        depth += _DEPTHS.get(token, 0)
        # Raw strings and comments hide tokens, and a column may be called end.
        if token in ("--", "/*", "R") or depth < 0 or (token == "OR" and not depth):
            return [written]
        if token == "BETWEEN" and not depth:
            n_open_ranges += 1
        elif token == "AND" and not depth and n_open_ranges:
            n_open_ranges -= 1
        elif token == "AND" and not depth:
            parts.append(written[start : found.start()].strip())
            start = found.end()
    return [written] if depth or n_open_ranges else [*parts, written[start:].strip()]
