"""The service's reports."""

from datetime import UTC, datetime, timedelta

from sqlalchemy import Select, func, select

from benchmarks.orm.models import Account, Event, Kind

START = datetime(2026, 1, 1, tzinfo=UTC)
DAYS = 360

# Berlin changes to summer time in this month.
_MARCH = Event.at >= START + timedelta(days=59), Event.at < START + timedelta(days=90)
_day = func.date_trunc("day", func.timezone("Europe/Berlin", Event.at)).label("day")
_country = Event.props["country"].as_string().label("country")
_revenue = func.sum(Event.amount).label("revenue")

REPORTS: dict[str, Select] = {
    "days": select(_day, func.count(), func.sum(Event.duration)).where(*_MARCH).group_by(_day).order_by(_day),
    "countries": select(_country, func.count(), _revenue)
    .where(*_MARCH)
    .group_by(_country)
    .order_by(_country),
    "mobile": select(Event.kind, func.count(Event.account_id.distinct()))
    .where(*_MARCH, Event.props.contains({"device": "phone"}))
    .group_by(Event.kind)
    .order_by(Event.kind),
    "plans": select(Account.plan, func.count(), _revenue)
    .join(Account.events)
    .where(Event.kind == Kind.purchase)
    .group_by(Account.plan)
    .order_by(Account.plan),
    "customers": select(Account.name, Account.spent, Account.tags)
    .where(Account.tags.contains(["beta"]))
    .order_by(Account.spent.desc(), Account.name)
    .limit(10),
}
