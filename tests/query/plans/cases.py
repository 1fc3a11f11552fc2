"""The statements whose plans are kept in ``plans.txt``, and their tables."""

import ast
import re
from datetime import date
from itertools import dropwhile, islice
from pathlib import Path
from random import Random

import crescando.query
from benchmarks.dashboards import load as dashboards
from benchmarks.dashboards import shop
from benchmarks.tenants import load as tenants
from benchmarks.tenants import product
from tests.query.conftest import fill

PLANS = Path(__file__).with_name("plans.txt")

_TODAY = date(2025, 6, 30)

_VALUES = {
    "uuid": "md5(x::text)::uuid",
    "text": "'a'",
    "varchar": "'a'",
    "boolean": "true",
    "date": "DATE '2025-01-01'",
    "timestamptz": "TIMESTAMPTZ '2025-01-01Z'",
    "jsonb": "'{}'::jsonb",
}

# The largest table drives a join, so the sizes are in the order of the benchmarks' sizes.
_SHOP_SIZES = {"products": 2, "customers": 4, "orders": 16, "events": 32, "order_items": 64}
_PRODUCT_SIZES = {"accounts": 2, "projects": 4, "invoices": 8, "members": 16, "events": 64}


def examples():
    """Return the queries before and after each rewrite, from its docstring."""
    package, found = Path(crescando.query.__file__).parent, {}
    for path in [*sorted(package.glob("rewrite/*.py")), package / "cut/cutter.py"]:
        for node in ast.walk(ast.parse(path.read_text("utf-8"))):
            if isinstance(node, ast.FunctionDef | ast.ClassDef):
                text = " ".join((ast.get_docstring(node) or "").split())
                if pair := re.search(r"Before: (.*) After: (.*)", text):
                    found[f"{path.stem}.{node.name}"] = pair.groups()
    return found


def fill_for_examples(store):
    fill(store)
    store.sql("CREATE SEQUENCE tickets")


def _benchmark_plans(store, title, columns, sizes, statements):
    for table, size in sizes.items():
        kinds = [re.match(r"\S+ ([a-z]+)", each)[1] for each in columns[table].split(", ")]
        values = ", ".join(_VALUES.get(kind, "x") for kind in kinds)
        store.sql(f"CREATE TABLE {table} ({columns[table]}, PRIMARY KEY (id))")
        store.sql(f"INSERT INTO {table} SELECT {values} FROM generate_series(1, {size}) x")
    plans = [_described(store, f"{title}: {name}", query) for name, query in statements]
    for table in sizes:
        store.sql(f"DROP TABLE {table}")
    return plans


def _without_details(lines):
    """Omit the access paths of storage processes, and the SQL that runs only if a shared join fails."""
    omitted_below = None
    for line in lines:
        depth = len(line) - len(line.lstrip())
        if omitted_below is not None and depth > omitted_below:
            continue
        is_read = re.search(r"(Read|Aggregate) \w+ \(native", line)
        omitted_below = depth if is_read or line == "Fallback:" else None
        if line != "Fallback:" and not line.startswith("executor: a prepared program;"):
            yield line


def _described(store, name, query):
    lines = _without_details(store.sql(f"EXPLAIN {query}").column("QUERY PLAN"))
    verbose = store.sql(f"EXPLAIN VERBOSE {query}").column("QUERY PLAN")
    logical = dropwhile(lambda line: line != "Logical plan:", verbose)
    return "\n".join([f"-- {name}", query, "", *lines, *logical]) + "\n"


def plans(store):
    """Return the contents of ``plans.txt``, given a store with the tables of the examples."""
    found = [_described(store, f"Rewrite: {name}", before) for name, (before, _) in examples().items()]

    values = tenants.constants(product.Product(today=_TODAY), Random(0), 30, 0)
    statements = [(name, each.format(**values)) for name, each in tenants.TEMPLATES.items()]
    found += _benchmark_plans(store, "Tenants", product.COLUMNS, _PRODUCT_SIZES, statements)

    values = dashboards.constants(shop.Shop(today=_TODAY), Random(0), 30)
    templates = islice(dashboards.TEMPLATES.items(), 0, None, 6)
    statements = [(name, each.format(**values)) for name, each in templates]
    found += _benchmark_plans(store, "Dashboards", shop.COLUMNS, _SHOP_SIZES, statements)
    return "\n\n".join(found)
