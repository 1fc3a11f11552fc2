"""The special lengths of the slices that `documents_compiled` returns, and the unit of its outlines."""

MISSING = -1
"""The result is NULL."""

DECLINED = -2
"""The function for single values must decide: the document is invalid, or has a rare form."""

MARK_BYTES = 4
