"""Fill a new column, and archive a month."""

import sqlalchemy as sa
from alembic import op

revision, down_revision = "routes", None


def upgrade():
    op.add_column("flights", sa.Column("route", sa.Text))
    op.execute("UPDATE flights SET route = origin || '-' || dest")
    op.alter_column("flights", "route", nullable=False)
    op.alter_column("flights", "distance", type_=sa.BigInteger)
    op.create_table("archive", sa.Column("id", sa.BigInteger, primary_key=True), sa.Column("route", sa.Text))
    op.execute("INSERT INTO archive SELECT id, route FROM flights WHERE month = 2")
    op.execute("DELETE FROM flights WHERE month = 2")
