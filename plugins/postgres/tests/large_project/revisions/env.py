"""Connects with libpq's environment variables, and runs all revisions in one transaction."""

import sqlalchemy
from alembic import context

with sqlalchemy.create_engine("postgresql+psycopg://").connect() as connection:
    context.configure(connection)
    with context.begin_transaction():
        context.run_migrations()
