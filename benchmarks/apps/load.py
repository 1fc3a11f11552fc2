"""The statements that the clients run, in shuffled decks."""

import re
from collections.abc import Iterator, Mapping
from datetime import timedelta
from itertools import count
from pathlib import Path
from random import Random

from benchmarks.apps.carrier import DAYS, Carrier
from benchmarks.dashboards.workload import Statement

_SCRIPT = Path(__file__).with_name("statements.sql").read_text("utf-8")

TEMPLATES: dict[str, str] = dict(re.findall(r"^-- (\w+: .*)\n([^;]*);$", _SCRIPT, re.MULTILINE))

PERIODS = 7, 30, 90
"""In days."""


def constants(carrier: Carrier, rng: Random, days: int) -> dict[str, object]:
    """Draw the values of a template. Half of the periods reach the present, and so include new writes."""
    sizes = carrier.sizes
    end = carrier.today + timedelta(1)
    if rng.random() < 0.5:
        end -= timedelta(rng.randrange(DAYS - days))
    recipient = rng.randrange(sizes["recipients"])
    return {
        "shipper": recipient % sizes["shippers"],
        "recipient": recipient,
        "shipment": rng.randrange(sizes["shipments"]),
        "depot": rng.randrange(sizes["depots"]),
        "city": rng.randrange(5),
        "channel": rng.choice(["api", "portal", "import"]),
        "offset": rng.choice([0, 20, 40]),
        "start": f"{end - timedelta(days)} 00:00Z",
        "end": f"{end} 00:00Z",
        "days": days,
    }


def decks(carrier: Carrier, templates: Mapping[str, str], seed: int) -> Iterator[list[Statement]]:
    """Yield decks with new constants. Each template takes the periods in turn, so runs do similar work."""
    rng = Random(seed)
    for turn in count():
        deck = []
        for number, (name, template) in enumerate(templates.items()):
            days = PERIODS[(number + turn) % len(PERIODS)]
            deck.append(Statement(name, template.format(**constants(carrier, rng, days)), days))
        rng.shuffle(deck)
        yield deck
