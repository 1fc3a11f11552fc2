"""Runs queries in the store's grammar, in which the catalog keeps views, checks and defaults."""

from crescando.query.dialects import NATIVE


def stored_sql(session, text, params=()):
    """Return the result of a query as a stored view would have it."""
    return session._executors.of(NATIVE).run(text, params, None)
