"""Check the clients' events against each other, and against the replicas at the end."""

from collections import defaultdict
from dataclasses import dataclass
from math import inf

from tests.cluster.nodes.torture import bank, bulk
from tests.cluster.nodes.torture.hosts.registers import Access, check_register
from tests.cluster.nodes.torture.judging import Stored, check_loads

_FATES = {"yes": "shown", "no": "dropped"}


@dataclass
class FinalState:
    tables: set[str]
    stored: dict[str, Stored]


def violations(events, final):
    """Return all violations. `final` is None if the cluster could not be read at the end."""
    found = [f"not reported as an outage: {each}" for each in events if each.get("is_outage") is False]
    if final is None:
        return found + _check_registers(events, ())
    registers, loaded = final.stored["registers"], final.stored[bulk.SCHEMA.name]
    found += _check_registers(events, registers.rows) + registers.check(registers.rows)
    loads = [
        bulk.Loaded(
            each["number"], _FATES.get(each["applied"], "unknown"), -1, each["start_s"], each["end_s"]
        )
        for each in events
        if each["kind"] == "load"
    ]
    found += check_loads(loads, (), loaded.replicas, loaded.schema)
    return found + _check_bank(events, final.stored) + _check_tables(events, final.tables)


def _check_registers(events, final_rows):
    histories = defaultdict(list)
    for each in events:
        is_known = "error" not in each
        if "key" in each and (is_known or ("written" in each and each["applied"] != "no")):
            end_s = each["end_s"] if is_known else inf
            histories[each["key"]].append(
                Access(each["start_s"], end_s, each.get("read"), each.get("written"))
            )
    after_s = 1 + max((each["end_s"] for each in events), default=0)
    for key, value in final_rows:
        histories[key].append(Access(after_s, after_s, read=value))
    return [f"register {key}: {x}" for key, history in histories.items() for x in check_register(history)]


def _check_bank(events, stored):
    books = bank.Books(
        transfers={each["number"]: each["applied"] for each in events if each["kind"] == "transfer"},
        audits=[each["rows"] for each in events if "rows" in each],
    )
    receipts = stored[bank.RECEIPTS].rows
    found = stored[bank.RECEIPTS].check(receipts) + stored[bank.BANK].check(bank.balances_after(receipts))
    return found + bank.check_books([books], receipts)


def _check_tables(events, tables):
    """A table is created once, and dropped at most once after that has succeeded."""
    last = {each["table"]: each for each in events if "table" in each}
    found = []
    for table, event in last.items():
        is_applied = (table in tables) == (event["kind"] == "create")
        if event["applied"] not in ("unknown", "yes" if is_applied else "no"):
            found.append(f"table {table} {'exists' if table in tables else 'is missing'} after {event}")
    return found
