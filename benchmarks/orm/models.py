"""The service's tables, as of the last migration."""

import enum
from datetime import datetime, timedelta
from decimal import Decimal
from typing import Any
from uuid import UUID

import sqlalchemy as sa
from sqlalchemy.dialects.postgresql import ARRAY, JSONB
from sqlalchemy.orm import DeclarativeBase, Mapped, mapped_column, relationship


class Kind(enum.StrEnum):
    view = "view"
    click = "click"
    purchase = "purchase"


class Base(DeclarativeBase):
    pass


class Account(Base):
    __tablename__ = "accounts"
    __table_args__ = (sa.CheckConstraint("balance >= 0", name="no_overdraft"),)

    id: Mapped[UUID] = mapped_column(primary_key=True, server_default=sa.func.gen_random_uuid())
    name: Mapped[str] = mapped_column(sa.String(40), unique=True)
    plan: Mapped[str] = mapped_column(sa.String(10))
    tags: Mapped[list[str]] = mapped_column(ARRAY(sa.Text).with_variant(sa.JSON, "sqlite"))
    balance: Mapped[Decimal] = mapped_column(sa.Numeric(12, 2))
    spent: Mapped[Decimal] = mapped_column(sa.Numeric(12, 2), server_default="0")
    events: Mapped[list[Event]] = relationship(cascade="all, delete", passive_deletes=True)


class Event(Base):
    __tablename__ = "events"

    id: Mapped[int] = mapped_column(sa.BigInteger, sa.Identity(), primary_key=True)
    account_id: Mapped[UUID] = mapped_column(sa.ForeignKey("accounts.id", ondelete="CASCADE"), index=True)
    kind: Mapped[Kind]
    at: Mapped[datetime] = mapped_column(sa.DateTime(timezone=True), index=True)
    duration: Mapped[timedelta]
    amount: Mapped[Decimal] = mapped_column(sa.Numeric(10, 2))
    props: Mapped[dict[str, Any]] = mapped_column(JSONB)


class Counter(Base):
    __tablename__ = "counters"

    name: Mapped[str] = mapped_column(sa.Text, primary_key=True)
    value: Mapped[int] = mapped_column(sa.BigInteger)


class Job(Base):
    __tablename__ = "jobs"
    __table_args__ = (sa.Index("one_open_job", "name", unique=True, postgresql_where=sa.text("NOT done")),)

    id: Mapped[int] = mapped_column(sa.Sequence("job_ids", start=1000), primary_key=True)
    name: Mapped[str] = mapped_column(sa.Text)
    done: Mapped[bool] = mapped_column(server_default=sa.false())
