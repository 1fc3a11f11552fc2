"""Messages, stored types and operators differ from those of the previous release only as declared."""

import pytest

from tests.releases.additions import ADDITIONS, RENAMED
from tests.releases.checkouts import TODAY
from tests.releases.compatibility import FROZEN, Addition, incompatibilities
from tests.releases.workers import PREVIOUS, PREVIOUS_LEVEL, planted, run_module

NEXT_LEVEL = PREVIOUS_LEVEL + 1


def test_the_frozen_schema_is_that_of_the_previous_release():
    is_equal = run_module("schema", PREVIOUS) == FROZEN.read_text()
    assert is_equal, "never edit the frozen schema; run `python -m tests.releases.compatibility`"


def test_todays_schema_is_compatible():
    problems = incompatibilities(FROZEN.read_text(), run_module("schema", TODAY), ADDITIONS, RENAMED)
    assert not problems, "\n".join(problems)


def appended(path, last_line, new_line):
    return path, last_line, f"{last_line}\n{new_line}"


PLANTS = {
    "reordered field": (
        ("routing/control.py", "    column: str\n    name: str", "    name: str\n    column: str"),
        "routing.RenameColumn has 'name: str' in place of 'column: str'",
    ),
    "changed type": (
        ("routing/control.py", "    renewals: int", "    renewals: float"),
        "routing.ExpireLoad has 'renewals: float' in place of 'renewals: int'",
    ),
    "changed default": (
        ("routing/control.py", "    n_reserved: int = 0", "    n_reserved: int = 1"),
        "routing.Stage has 'n_reserved: int = 1' in place of",
    ),
    "changed tag": (
        ("routing/control.py", 'tag="sync"', 'tag="flush"'),
        "routing.Sync has changed from 'struct array tag=sync'",
    ),
    "field without a default": (
        appended("routing/control.py", "    keeps_all: bool", "    since: int"),
        "routing.Follow has gained 'since: int', which older senders omit",
    ),
    "undeclared field": (
        appended("protocol/loads.py", '    lost: str = ""\n    refusal: str = ""', "    n_late: int = 0"),
        "protocol.StagingReply.n_late is new",
    ),
    "longer NamedTuple": (
        appended("routing/control.py", "    n_chunks: int\n    n_rows: int", "    n_bytes: int = 0"),
        "routing.Winner cannot gain 'n_bytes: int = 0'",
    ),
    "new enum value": (
        appended("engine/statement/shape.py", '    DELETE = "delete"', '    TRUNCATE = "truncate"'),
        "engine.Kind.TRUNCATE is new",
    ),
    "new literal in the Config": (
        ("routing/control.py", 'Literal["response", "disk"]', 'Literal["response", "disk", "link"]'),
        "routing.Complaint.cause cannot gain \"'link'\": it is part of the Config",
    ),
    "changed operator signature": (
        ("engine/statement/functions.py", "return DataType.FLOAT64 if found.is_decimal", "return found if 1"),
        "operator:div has lost or changed '(decimal(9,2) decimal(9,2)) float64'",
    ),
    "new operator": (
        ("engine/statement/functions.py", '"hash_row row_hash"', '"hash_row row_hash row_sum"'),
        "operator:row_sum is new",
    ),
    "grown shape": (
        appended("engine/statement/shape.py", "    inserts: bool = False", "    deletes: bool = False"),
        "engine.MergeShape cannot gain 'deletes: bool = false': a shape's length",
    ),
    "grown Config type": (
        appended(
            "routing/headroom.py", "    limits: tuple[tuple[ProcessId, int], ...] = ()", "    n: int = 0"
        ),
        "routing.Headroom cannot gain 'n: int = 0': it is part of the Config",
    ),
    "withdrawn permission": (
        ("protocol/declarations.py", "(Retire, [(CLIENT, STORAGE), ", "(Retire, ["),
        "wire:client>storage has lost or changed 'protocol.Retire'",
    ),
    "new decoder": (
        appended(
            "protocol/loads.py", "ORDERED_CHUNK = -1", "_ACKS = msgspec.msgpack.Decoder(ChunkEntry | None)"
        ),
        "protocol:ChunkEntry|None is new",
    ),
}


@pytest.fixture(scope="module")
def planted_schema(tmp_path_factory):
    source = planted(tmp_path_factory.mktemp("source"), [edit for edit, _ in PLANTS.values()])
    return run_module("schema", PREVIOUS, source=source)


@pytest.mark.parametrize("plant", PLANTS)
def test_a_change_planted_in_the_source_is_found(planted_schema, plant):
    problems = incompatibilities(FROZEN.read_text(), planted_schema)
    assert any(each.startswith(PLANTS[plant][1]) for each in problems), "\n".join(problems)


def test_a_declaration_permits_only_compatible_additions(planted_schema):
    permitted = ["protocol.StagingReply.n_late", "engine.Kind.TRUNCATE", "operator:row_sum"]
    forbidden = ["routing.Follow.since", "routing.Winner.n_bytes", "engine.MergeShape.deletes"]
    additions = [Addition(name, NEXT_LEVEL, "A gate.") for name in permitted + forbidden]
    before = set(incompatibilities(FROZEN.read_text(), planted_schema))
    after = set(incompatibilities(FROZEN.read_text(), planted_schema, additions))
    assert {each.split()[0] for each in before - after} == set(permitted)
    assert {each.split()[0] for each in after - before} == set(forbidden)


@pytest.mark.parametrize(("level", "gate"), [(PREVIOUS_LEVEL, "A gate."), (NEXT_LEVEL, "")])
def test_a_declaration_needs_a_later_level_and_a_gate(level, gate):
    frozen = FROZEN.read_text()
    current = f"{frozen}operator operator:new arity=1..1\n"
    (problem,) = incompatibilities(frozen, current, [Addition("operator:new", level, gate)])
    assert problem.startswith("operator:new needs a level above")


@pytest.mark.parametrize(
    ("old", "new", "renamed"),
    [
        ("routing.Leave", "roles.Quit", {"routing.Leave": "roles.Quit"}),
        ("leave; process:", "leave; who:", {"routing.Leave.process": "routing.Leave.who"}),
    ],
)
def test_a_renaming_passes_if_it_is_listed(old, new, renamed):
    frozen = FROZEN.read_text()
    assert incompatibilities(frozen, frozen.replace(old, new))
    assert not incompatibilities(frozen, frozen.replace(old, new), renamed=renamed)


def test_a_decoder_of_an_unknown_type_is_found(tmp_path):
    edit = "backups/routing_state.py", "type=SavedState)", "type=wanted)"
    with pytest.raises(RuntimeError, match=r"routing_state\.py has a decoder of the unknown type 'wanted'"):
        run_module("schema", PREVIOUS, source=planted(tmp_path, [edit]))
