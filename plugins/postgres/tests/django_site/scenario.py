"""Uses the project and prints what it observes. `manage.py shell` imports it."""

import os
import re
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from uuid import UUID

from django.contrib.auth.models import User
from django.contrib.postgres import aggregates
from django.contrib.postgres.expressions import ArraySubquery
from django.core.exceptions import ValidationError
from django.core.management import call_command
from django.db import DatabaseError, connection, transaction
from django.db import models as m
from django.db.models import F, OuterRef, Q, Value
from django.db.models import functions as f
from django.db.models.fields.json import KT
from django.test import Client
from shop.models import Company, Customer, Line, Order, Tag

# The night in which Zurich changes to summer time.
START = datetime(2024, 3, 30, 23, 30, 0, 250000, UTC)
orders = Order.objects.order_by("id")
customers = Customer.objects.order_by("id")
own_orders = orders.filter(customer=OuterRef("pk"))

LOOKUPS = {
    "placed__date": date(2024, 3, 31),
    "placed__year": 2024,
    "placed__hour__lt": 12,
    "placed__time__gt": time(12),
    "placed__week_day": 1,
    "placed__lt": f.Now() - F("transit"),
    "due__gt": F("placed") + timedelta(1),
    "slot__range": (time(9), time(11)),
    "transit__gte": timedelta(1),
    "note__icontains": "20% A",
    "note__iregex": r"^RUSH [1-3]",
    "note__endswith": F("customer__name"),
    "token__startswith": "0000",
    "token__in": [UUID(int=2)],
    "customer__address__contains": "0.2",
    "customer__company__isnull": True,
    "tags__slug__iexact": "GIFT",
    "options__box__size__gt": 2,
    "options__box__size__in": [1, 2],
    "options__colors__0__icontains": "RE",
    "options__has_any_keys": ["box", "x"],
    "options__contains": {"colors": ["red"]},
    "options__card": None,
    "options__colors__1__isnull": True,
    "sizes__contains": ["M"],
    "sizes__overlap": ["L", "XL"],
    "sizes__len": 1,
    "sizes__0_1": ["S"],
    "signature": b"\0\2",
    "total__gt": 9.5,
}
EXPRESSIONS = [
    f.TruncDay("placed"),
    f.TruncWeek("due"),
    f.TruncHour("slot"),
    f.ExtractSecond("placed"),
    f.ExtractIsoYear("due"),
    f.Extract("transit", "epoch"),
    F("placed") - START,
    F("due") - date(2024, 1, 1),
    F("slot") - time(1),
    F("price") / 3,
    F("quantity") ** 2,
    F("quantity").bitxor(3),
    f.Round("price", 1),
    f.Mod("weight", 2),
    f.Log(2, "price"),
    f.Greatest("weight", 1.0),
    f.Cast("weight", m.CharField(max_length=3)),
    f.Concat("note", "quantity", output_field=m.TextField()),
    f.MD5("note"),
    f.LPad("note", 14),
    f.StrIndex("note", Value("0")),
    f.Collate("note", "C"),
    f.JSONObject(id="id", at="placed"),
    f.JSONArray("price", "note"),
    KT("options__box__size"),
    m.Case(m.When(is_paid=True, then="price"), default=Decimal(0)),
    m.Window(m.Sum("total"), "customer", "placed", m.RowRange(-1, 0)),
]
AGGREGATES = [
    m.Avg("price"),
    m.Avg("transit"),
    m.StdDev("quantity"),
    m.Max("slot"),
    m.Count("tags", distinct=True),
    m.Sum("total", filter=Q(is_paid=False), default=0),
    aggregates.ArrayAgg("due", order_by="-id"),
    aggregates.JSONBAgg("options", order_by="id"),
    aggregates.StringAgg("note", ",", distinct=True, order_by="note"),
]


def show(label, action, *arguments, **options):
    try:
        print(label, repr(action(*arguments, **options)))
    except DatabaseError as error:
        cause = error.__cause__
        is_expected = cause.sqlstate[:2] in ("22", "23")
        print(label, cause.sqlstate, cause.diag.constraint_name if is_expected else error)
    except ValidationError as error:
        print(label, error)


def show_library():
    with connection.cursor() as cursor:
        for table in connection.introspection.table_names():
            if table.startswith("library"):
                call_command("inspectdb", table)
                print(*sorted(connection.introspection.get_constraints(cursor, table).items()), sep="\n")
                print(cursor.execute(f"SELECT * FROM {table} ORDER BY id").fetchall())


def migrate():
    call_command("migrate", "library", "0001")
    os.environ["FAIL_MIGRATION"] = "1"
    show("failed migration", call_command, "migrate", "library")
    del os.environ["FAIL_MIGRATION"]
    for target in ("0003", "0001", "zero"):
        show_library()
        call_command("migrate", "library", target)
    show_library()


def install():
    for app in ("shop", "auth", "admin", "sessions"):
        call_command("migrate", app)
    call_command("inspectdb", "shop_customer", "shop_company", "shop_order", "shop_line")


def fill():
    first = Customer.objects.create(name="a", email="a@example.org", address="192.0.2.1")
    second = Company.objects.create(name="b", email="b@example.org", referrer=first, number=2**40)
    created = Order.objects.bulk_create(
        Order(
            customer=[first, second][n % 2],
            token=UUID(int=n),
            placed=START + timedelta(hours=11 * n),
            due=date(2024, 3, 29) + timedelta(2 * n),
            slot=time(8 + n, 15),
            transit=timedelta(hours=9 * n),
            quantity=n,
            price=Decimal("1.25") * n,
            weight=n / 4 if n % 3 else None,
            is_paid=n != 2,
            note=f"rush {n}0% a",
            options={"box": {"size": n}, "colors": ["red", "grün"][: n % 3], "card": None},
            sizes=["S", "M", "L"][: n % 4],
            signature=bytes([0, n]),
        )
        for n in range(1, 7)
    )
    print([(each.pk, each.total) for each in created])
    created[0].tags.set(Tag.objects.bulk_create([Tag("gift"), Tag("fragile")]))
    Line.objects.bulk_create(Line(order=each, number=1) for each in created)


def query():
    for lookup, value in LOOKUPS.items():
        show(lookup, list, orders.filter(**{lookup: value}).values_list("id", flat=True))
    for each in EXPRESSIONS:
        show(each, list, orders.values_list(each, flat=True))
    for each in AGGREGATES:
        show(each, orders.aggregate, x=each)
    queries = [
        orders.values().iterator(2),
        orders.datetimes("placed", "day"),
        orders.order_by("customer", "-placed").distinct("customer"),
        orders.exclude(tags="gift").prefetch_related("tags")[1:3],
        orders.annotate(n=m.Window(f.Rank(), "customer", "price")).filter(n=1),
        orders[:1].union(orders.reverse()[:1]).order_by("id"),
        customers.annotate(n=m.Sum("order__total")).filter(n__gt=50).values(),
        customers.values_list(
            m.Subquery(own_orders.values("due")[:1]), ArraySubquery(own_orders.values("id"))
        ),
        customers.filter(~m.Exists(own_orders.filter(is_paid=False))),
        Line.objects.filter(pk__in=[(1, 1), (2, 2)]),
    ]
    for number, each in enumerate(queries):
        show(f"query {number}", list, each)
    show("shuffled", len, orders.order_by("?"))


def write():
    locked = orders.select_related("customer").select_for_update(nowait=True, of=["self"])
    show("lock", transaction.atomic(list), locked.filter(customer__name="a"))
    show("update", orders.filter(customer__name="b").update, quantity=F("quantity") + 1)
    show(
        "bulk", orders.bulk_update, [Order(1, price=7, sizes=["XL"]), Order(3)], ["price", "sizes", "options"]
    )
    show("update or create", customers.update_or_create, {"name": "c"}, email="c@example.org")
    again = [Order(customer_id=1, token=UUID(int=n), placed=START, price=9) for n in (6, 7)]
    show(
        "upsert",
        orders.bulk_create,
        again,
        update_conflicts=True,
        update_fields=["price"],
        unique_fields=["token"],
    )
    for each in (
        Customer(email="A@example.org"),
        Customer(name="x" * 41),
        Order(customer_id=1, is_paid=False),
        Order(customer_id=1, price=0),
        Order(customer_id=99),
    ):
        show("validate", each.validate_constraints)
        show("save", transaction.atomic(each.save))
    show("delete", orders.filter(quantity=4).delete)


def administer():
    User.objects.create_superuser("admin", password="secret")
    client = Client()
    print(client.post("/admin/login/", {"username": "admin", "password": "secret"}).status_code)
    for filters in ("", "q=rush+2&o=-3", "placed__year=2024&placed__month=4", "_facets=1&is_paid__exact=1"):
        page = client.get(f"/admin/shop/order/?{filters}").text
        print(re.findall(r'field-total">([^<]+)', page), re.findall(r'<a href="\?[^>]+>([^<]+)', page))
    for path, form in [
        ("add", {"name": "d", "email": "d@example.org"}),
        ("add", {"name": "e", "email": "D@example.org"}),
        ("1/change", {"name": "z", "email": "z@example.org", "address": "2001:db8::1"}),
        ("3/delete", {"post": "yes"}),
    ]:
        print(path, client.post(f"/admin/shop/customer/{path}/", form).status_code)
    print(re.findall(r"Changed [^<]+", client.get("/admin/shop/customer/1/history/").text))


def reload():
    call_command("dumpdata", "shop", "auth.user", output="dump.json")
    call_command("flush", interactive=False)
    print("flushed", orders.count())
    call_command("loaddata", "dump.json")
    print(*orders.values(), *customers.values(), sep="\n")
    print("next key", Customer.objects.create().pk)


def uninstall():
    for app in ("shop", "contenttypes", "sessions"):
        call_command("migrate", app, "zero")
    print(connection.introspection.table_names())


def main():
    call_command("makemigrations", "shop")
    for step in (migrate, install, fill, query, write, administer, reload, uninstall):
        step()
