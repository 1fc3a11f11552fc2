"""A table of web events with JSON, URLs, timestamps and an unsized numeric."""

import json
import random
import re
from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any

import pyarrow as pa

from benchmarks.shared.workloads import Call, Dataset

KINDS = ("json", "regex", "day-in-zone", "numeric-sum")

_N_ACCOUNTS, _N_CAMPAIGNS = 10_000, 200
_SECTIONS = ("shop", "blog", "help", "news", "docs", "jobs")
_SYLLABLES = [consonant + vowel for consonant in "bdfgklmnprst" for vowel in "aeiou"]
_PATTERNS = (
    r"^/{section}/{a}[a-z]+-\d+/",
    r"/[a-z]*({a}{b}|{b}{a})[a-z]*-{digit}",
    r"(?i){a}{b}.*{digit}\.(html|json)$",
    r"{a}{b}-(\d\d)+/{digit}",
)


class Events(Dataset):
    """Every document, URL and timestamp is nearly unique. Amounts are log-normal, in cents."""

    def calls(self, kind: str, seed: int = 0) -> Iterator[Call]:
        """Yield statements of a kind. The aggregates cover a random tenth to half of the accounts."""
        rng, count = random.Random(seed), "SELECT count(*) FROM events WHERE"
        grouped = "FROM events WHERE account BETWEEN $1 AND $2 GROUP BY 1"

        def draw() -> Call:
            low = rng.randrange(_N_ACCOUNTS // 2)
            accounts = low, low + rng.randrange(_N_ACCOUNTS // 10, _N_ACCOUNTS // 2)
            match kind:
                case "json":
                    constants = f"c{rng.randrange(_N_CAMPAIGNS)}", rng.randrange(1_000)
                    return f"{count} (doc->>'campaign') = $1 AND (doc->>'ms')::int > $2", constants
                case "regex":
                    (a, b), section = rng.sample(_SYLLABLES, 2), rng.choice(_SECTIONS)
                    pattern = rng.choice(_PATTERNS).format(section=section, a=a, b=b, digit=rng.randint(1, 9))
                    return f"{count} url ~ $1", (pattern,)
                case "day-in-zone":
                    day = "date_trunc('day', created AT TIME ZONE 'America/New_York')"
                    return f"SELECT {day}, count(*) {grouped}", accounts
                case "numeric-sum":
                    return f"SELECT section, sum(amount) {grouped}", accounts
            raise ValueError(f"unknown kind {kind!r}")

        return iter(draw, None)

    def definitions(self) -> list[tuple[str, str, pa.Table]]:
        """See `Dataset.definitions`."""
        columns = "id integer, account integer, section text, url text, created timestamptz, amount numeric"
        return [("events", f"{columns}, doc jsonb", self.large)]

    def indexed(self) -> list[str]:
        """See `Dataset.indexed`."""
        return ["account", "(doc->>'campaign')"]

    def load(self, store: Any) -> None:
        """See `Dataset.load`."""
        store.sql(f"CREATE TABLE events ({self.definitions()[0][1]}, PRIMARY KEY (id))")
        for start in range(0, len(self.large), 1 << 16):
            store.table("events").insert(self.large.slice(start, 1 << 16)).result()

    def load_duckdb(self, link: Any) -> None:
        """Store amounts in 64 bits, and each document both as JSON and as VARIANT."""
        columns = "* REPLACE (doc::JSON AS doc), doc::JSON::VARIANT AS shredded"
        link.from_arrow(self.large).project(columns).create("events")

    def duckdb_spellings(self, kind: str) -> list[Callable[[Call], Call]]:
        """See `Dataset.duckdb_spellings`."""

        def replacing(old: str, new: str) -> Callable[[Call], Call]:
            return lambda call: (re.sub(old, new, call[0]), call[1])

        if kind == "regex":  # DuckDB's operator must match the whole string.
            return [replacing(r"url ~ \$1", "regexp_matches(url, $1)")]
        as_variant = replacing(r"\(doc->>.*", "shredded.campaign::VARCHAR = $1 AND shredded.ms::int > $2")
        return super().duckdb_spellings(kind) + [as_variant] * (kind == "json")


def events(n_rows: int) -> Events:
    """Return events of 90 days that include a change to daylight saving time."""
    rng, start = random.Random(0), datetime(2025, 2, 1, tzinfo=UTC)

    def row(key: int) -> tuple[object, ...]:
        section, word = rng.choice(_SECTIONS), "".join(rng.choices(_SYLLABLES, k=rng.randint(2, 4)))
        page = f"{rng.randrange(1_000)}/{rng.randrange(100_000)}.{rng.choice(('html', 'json', 'png'))}"
        document = {  # In jsonb's order of keys.
            "ms": int(rng.lognormvariate(6, 1)),
            "tags": rng.sample(_SECTIONS, rng.randrange(3)),
            "session": f"{rng.getrandbits(48):012x}",
            "campaign": f"c{rng.randrange(_N_CAMPAIGNS)}",
        }
        account, created = rng.randrange(_N_ACCOUNTS), start + timedelta(days=90 * rng.random())
        amount = Decimal(int(rng.lognormvariate(8.5, 1.2))).scaleb(-2)
        return key, account, section, f"/{section}/{word}-{page}", created, amount, json.dumps(document)

    schema = pa.schema(
        {
            **dict.fromkeys(("id", "account"), pa.int32()),
            **dict.fromkeys(("section", "url"), pa.string()),
            "created": pa.timestamp("us", "UTC"),
            "amount": pa.decimal128(18, 2),
            "doc": pa.string(),
        }
    )
    columns = list(map(list, zip(*map(row, range(n_rows)), strict=True)))
    return Events("events", pa.table(columns, schema=schema), pa.table({}))
