"""Alembic's environment, which runs on the caller's connection."""

from alembic import context

from benchmarks.orm.models import Base

context.configure(context.config.attributes["connection"], target_metadata=Base.metadata)
context.run_migrations()
