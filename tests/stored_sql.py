"""Queries and views in the store's grammar, in which the catalog keeps views, checks and defaults."""

from crescando.query.execute.plans import PlanContext
from crescando.query.views import define_view
from crescando.sql.parser import parse


def stored_sql(session, text, params=()):
    """Return the result of a query as a stored view would have it."""
    return session._executors.run_generated(text, params, None)


def stored_view(session, name, query):
    """Create a view as earlier releases did, whose query is stored as it is written."""
    dispatcher = session._dispatcher
    context = PlanContext(dispatcher.home, parse(query), dispatcher.backend.catalog.refresh().result())
    dispatcher.backend.ddl.create_table(define_view(context, name, (), query, (), ())).result()
    dispatcher.backend.catalog.refresh().result()
