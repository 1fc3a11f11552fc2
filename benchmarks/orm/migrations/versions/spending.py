"""Link the events to their accounts, and store what each account has spent."""

import sqlalchemy as sa
from alembic import op

revision, down_revision = "spending", "tables"


def upgrade() -> None:
    op.create_foreign_key(None, "events", "accounts", ["account_id"], ["id"], ondelete="CASCADE")
    op.create_index("ix_events_account_id", "events", ["account_id"])
    op.create_index("ix_events_at", "events", ["at"])
    op.add_column("accounts", sa.Column("spent", sa.Numeric(12, 2), nullable=False, server_default="0"))
    op.execute("""
        UPDATE accounts SET spent = total
        FROM (SELECT account_id, sum(amount) AS total FROM events WHERE kind = 'purchase' GROUP BY 1) AS sums
        WHERE account_id = id
    """)
