"""Columns whose names are reused keep their own values, and their DDL never precedes earlier commits."""

import random
from contextlib import contextmanager

import pytest
from crescando_postgres.follow import replication
from crescando_postgres.mirror import Mirror
from crescando_postgres.mirror.entries import Entries
from postgres_pair import PARTED, served

from tests.scale import full_only, quick_cases

NAMES = "a", "b", "z"
MODES = "transaction", "autocommit", "stopped"
REUSES = [
    "ADD z int; UPDATE SET z = 2 WHERE id = 1; DROP z; ADD z int",
    "ADD z int DEFAULT 1; UPDATE SET z = 2 WHERE id = 1; DROP z; ADD z int DEFAULT 5",
    "ADD tmp int; UPDATE SET tmp = a * 2; DROP a; RENAME tmp TO a; ADD tmp int",
    "ADD z int; UPDATE SET z = 2 WHERE id = 1; RENAME z TO old; ADD z int",
    "RENAME a TO z; UPDATE SET z = 7; DROP z; RENAME b TO a; ADD b int",
    "DROP a; ADD z int; ADD y int; UPDATE SET z = 7, y = 8; DROP y",
]


def created(table):
    return f"""CREATE TABLE {table} (id int PRIMARY KEY, a int, b int);
        INSERT INTO {table} VALUES (1, 1, 10), (2, 2, 20);"""


def statement(table, step):
    verb, _, rest = step.partition(" ")
    prefixes = {"UPDATE": f"UPDATE {table}", "INSERT": f"INSERT INTO {table}"}
    return f"{prefixes.get(verb, f'ALTER TABLE {table} {verb}')} {rest}"


def run(pair, mode, table, script):
    """Return the number of rows that had to be copied."""
    statements = [statement(table, step) for step in script.split("; ")]
    before = 0 if mode == "stopped" else pair.follower.status.copied_rows
    if mode == "stopped":
        pair.stop()
    for each in [";".join(statements)] if mode == "transaction" else statements:
        pair.source.execute(each)
    if mode == "stopped":
        pair.start()
    try:
        pair.check(table)
    except AssertionError as error:
        error.add_note(f"{mode}: {script}")
        raise
    return pair.follower.status.copied_rows - before


def generated(rng):
    columns, steps = ["a", "b"], []
    for value in range(100, 100 + rng.randint(4, 9)):
        free = [each for each in NAMES if each not in columns]
        verbs = ["INSERT"] + ["ADD", "ADD"] * bool(free) + ["UPDATE", "UPDATE", "DROP"] * bool(columns)
        match rng.choice(verbs + ["RENAME"] * bool(free and columns)):
            case "ADD":
                columns.append(free[0])  # Often the name that was just given up.
                steps.append(f"ADD {columns[-1]} int{rng.choice(['', f' DEFAULT {value}'])}")
                if rng.random() < 0.5:
                    steps.append(f"UPDATE SET {columns[-1]} = {-value} WHERE id = 1")
            case "DROP":
                at = rng.choice([-1, rng.randrange(len(columns))])
                steps.append(f"DROP {columns.pop(at)}")
            case "RENAME":
                at, new = rng.randrange(len(columns)), rng.choice(free)
                steps.append(f"RENAME {columns[at]} TO {new}")
                columns[at] = new
            case "UPDATE":
                steps.append(f"UPDATE SET {rng.choice(columns)} = {value} WHERE id = {rng.randint(1, 2)}")
            case "INSERT":
                values = ", ".join(str(value + 100 * at) for at in range(len(columns) + 1))
                steps.append(f"INSERT VALUES ({values})")
    return "; ".join(steps)


def compare(pair, mode, scripts):
    pair.start("".join(created(f"t{at}") for at in range(len(scripts))))
    pair.check()
    for at, script in enumerate(scripts):
        run(pair, mode, f"t{at}", script)


@quick_cases("transaction")
@pytest.mark.parametrize("mode", MODES)
def test_a_reused_name_has_the_values_of_its_own_column(pair, mode):
    compare(pair, mode, REUSES)


@full_only
@pytest.mark.parametrize("mode", MODES)
@pytest.mark.parametrize("seed", range(12))
def test_random_changes_of_columns(pair, mode, seed):
    rng = random.Random(f"{mode} {seed}")
    compare(pair, mode, [generated(rng) for _ in range(15)])


@contextmanager
def recorded_states(pair):
    """Yield a list that receives the columns and rows of table t after each commit of the follower."""
    states = []

    def recording(method):
        def record(*args, **options):
            method(*args, **options)
            states.append((pair.store.schemas()["t"].column_names, pair.local("SELECT * FROM t ORDER BY id")))

        return record

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Mirror, "flush", recording(Mirror.flush))
        patch.setattr(Entries, "redefine_table", recording(Entries.redefine_table))
        patch.setattr(replication, "BACKLOG_BATCH_S", 0)  # Each transaction becomes visible by itself.
        yield states


@quick_cases(every=4)
@pytest.mark.parametrize(
    ("transactions", "n_copied"),
    [
        (["UPDATE SET b = a * 60", "DROP a; RENAME b TO a"], 0),
        (["UPDATE SET b = a * 60", "RENAME a TO z; RENAME b TO a; RENAME z TO b"], 0),
        (["UPDATE SET b = 5", "UPDATE SET b = 6", "RENAME b TO z"], 0),
        (["UPDATE SET b = 5", "UPDATE SET b = 6", "DROP a", "UPDATE SET b = 7"], 0),
        (["UPDATE SET b = a * 60", "DROP a; RENAME b TO a", "UPDATE SET a = 7"], 2),
        (["ADD z int", "UPDATE SET z = a * 60", "DROP a; RENAME z TO a"], 2),
        (["ADD z int; UPDATE SET z = a * 60; DROP a; RENAME z TO a"], 2),
        (["ADD z int", "UPDATE SET z = a * 60", "RENAME a TO old; RENAME z TO a"], 2),
    ],
)
def test_the_copy_has_only_states_of_the_source(pair, transactions, n_copied):
    def source_state():
        names = pair.source.execute("""SELECT attname FROM pg_attribute
            WHERE attrelid = 't'::regclass AND attnum > 0 AND NOT attisdropped ORDER BY attnum""")
        return tuple(name for [name] in names), pair.source.execute("SELECT * FROM t ORDER BY id")

    pair.start(created("t"))
    pair.check("t")
    pair.stop()
    expected = [source_state()]
    for each in transactions:
        pair.source.execute(";".join(statement("t", step) for step in each.split("; ")))
        expected.append(source_state())
    with recorded_states(pair) as states:
        pair.start()
        pair.check("t")
        n_found = pair.follower.status.copied_rows
        pair.stop()
    assert states[-1] == expected[-1]
    assert [each for each in states if each not in expected] == []
    assert n_found == n_copied


@quick_cases("autocommit", "stopped")
@pytest.mark.parametrize("mode", MODES)
def test_a_column_is_dropped_in_place_between_writes(pair, mode):
    pair.start(created("t"))
    pair.check("t")
    script = "UPDATE SET a = 3; INSERT VALUES (3, 4, 5); DROP a; UPDATE SET b = b + 1; INSERT VALUES (4, 6)"
    assert run(pair, mode, "t", script) == 0


@full_only
def test_partitions_lose_a_column_together_below_a_local_view(pair):
    pair.start(PARTED)
    pair.check("sales")
    served(pair, "CREATE VIEW ids AS SELECT id FROM sales")
    pair.stop()
    for each in "UPDATE sales SET v = 3", "ALTER TABLE sales DROP v", "INSERT INTO sales VALUES (2), (12)":
        pair.source.execute(each)
    pair.start()
    pair.check("sales", "low", "high", ids="SELECT id FROM sales")
    assert pair.follower.status.copied_rows == 0
