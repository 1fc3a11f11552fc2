"""Writes a store with definitions in the default dialect of releases up to 0.8.0, and records its answers.

Run ``python tests/releases/old_definitions.py FOLDER`` with such a release on ``PYTHONPATH``. The fixtures in
``stores/`` come from the commits in `COMMITS`. The steps use only SQL whose own meaning has not changed, so
any difference comes from a stored definition.
"""

import json
import shutil
import sys
import tempfile
from pathlib import Path

import crescando
from crescando.errors import CrescandoError

COMMITS = {
    3: "38d2c4c8",
    4: "e2c67875",
    5: "d7d7ae8d",
    6: "4681594b",
    7: "2de9933f",
    8: "75d3f3b9",
    9: "bc4c9d56",
    10: "eacb3e0b",
}
"""A commit that writes each format. Earlier formats have no SQL."""

KEY = "A0EEBC999C0B4EF8BB6D6BB9BD380A11"
NORMAL = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"

DEFINITIONS = f"""
CREATE TABLE Orders (Id INT PRIMARY KEY, Name VARCHAR(3), Code CHAR(4), Tiny INT8, At TIMESTAMP, Price DECIMAL, Ratio DOUBLE)
INSERT INTO Orders VALUES (1, 'overlong', 'a ', 127, '2024-01-31 10:00+02:00', 1.2345, 19.99)
INSERT INTO Orders VALUES (2, NULL, 'overlong', -128, '2024-02-29 23:30:00.5', 0.00042, 2.5)
INSERT INTO Orders VALUES (3, 'a_c', 'a', NULL, NULL, NULL, NULL)
CREATE TABLE Tokens (Token UUID PRIMARY KEY, Doc JSON, Tree JSONB, N INT)
INSERT INTO Tokens VALUES ('{KEY}', 'no JSON', '{{"b":1,"a":2}}', 1), ('{NORMAL}', '[1,  2]', 'no JSON', 2), ('x', NULL, NULL, 3)
CREATE TABLE Lists (Id INT PRIMARY KEY, Tokens UUID[], Names VARCHAR(2)[], Codes CHAR(3)[])
INSERT INTO Lists VALUES (1, '{{{KEY},x}}', '{{overlong}}', '{{a}}')
CREATE TABLE Uses (Id INT PRIMARY KEY, Token UUID REFERENCES Tokens)
CREATE TABLE Checked (Id INT PRIMARY KEY, X DOUBLE CHECK (CAST(X AS INT) < 2), S TEXT CHECK (concat(S, '!') <> '!'), Q DECIMAL(5,2) CHECK (Q / 3 < 1), N INT CHECK (N * 2147483647 > 0))
CREATE TABLE Filled (Id INTEGER PRIMARY KEY AUTOINCREMENT, N INT DEFAULT (CAST(2.75 AS INT)), R DOUBLE DEFAULT (round(2.5)), Price DECIMAL DEFAULT 0.00042, Flag BOOLEAN DEFAULT 1, Name VARCHAR(2) DEFAULT 'overlong', At TIMESTAMP DEFAULT '2024-01-31 10:00+02:00', Token UUID DEFAULT '{KEY}', S TEXT DEFAULT (concat('a', NULL)))
CREATE TABLE Derived (Id INT PRIMARY KEY, X DOUBLE, Whole INT GENERATED ALWAYS AS (CAST(X AS INT)) STORED)
CREATE TABLE Folded (Id INT PRIMARY KEY, X DOUBLE)
CREATE UNIQUE INDEX ByWhole ON Folded (CAST(X AS INT))
CREATE VIEW Cents AS SELECT Id, CAST(Ratio * 100 AS INT) AS Cents, round(Ratio) AS Rounded, CAST(Name AS VARCHAR(2)) AS Uncut FROM Orders
CREATE VIEW Lowest AS SELECT Id, Tiny FROM Orders ORDER BY Tiny LIMIT 1
CREATE VIEW Highest AS SELECT Id, Tiny FROM Orders ORDER BY Tiny DESC LIMIT 1
CREATE VIEW Sorted AS SELECT Id, Price FROM Orders ORDER BY Price
CREATE VIEW Ranked AS SELECT Id, rank() OVER (ORDER BY Price) AS Place FROM Orders
CREATE VIEW Totals AS SELECT count(*), avg(Id), sum(Tiny), sum(Price) / 3 AS Third, 0.1 AS Tenth FROM Orders
CREATE VIEW Strings AS SELECT Id, concat(Name, '!') AS Joined, Name LIKE 'a\\_c' AS IsEscaped, Code || '|' AS Ended, ifnull(Name, '') AS Filled FROM Orders
CREATE VIEW Moments AS SELECT Id, CAST(At AS DATE) + INTERVAL 1 MONTH AS Later, extract(second FROM At) AS Seconds, CAST('2024-01-31 10:00+02:00' AS TIMESTAMP) AS Instant FROM Orders
CREATE VIEW Widths AS SELECT Id, CAST(Id AS INT8) AS Narrow, Id * 2147483647 AS Wide, CAST(Ratio / 7 AS DECIMAL) AS Places FROM Orders
CREATE VIEW Lenient AS SELECT Id * 2 AS Twice FROM Orders /* /* */ WHERE Twice == 4
CREATE VIEW Codes AS SELECT Id, Code FROM Orders
CREATE VIEW Named AS SELECT Token, Doc, Tree, N FROM Tokens
CREATE VIEW Above AS SELECT C.Cents FROM Cents C JOIN Highest USING (Id)
"""  # noqa: E501

STEPS = [
    *(
        f"SELECT * FROM {x} ORDER BY Id"
        for x in ("Orders", "Cents", "Ranked", "Strings", "Moments", "Widths")
    ),
    *(f"SELECT * FROM {x}" for x in ("Lowest", "Highest", "Sorted", "Totals", "Lenient", "Above")),
    *(f"SELECT * FROM {x} ORDER BY N" for x in ("Tokens", "Named")),
    "SELECT Id, Cents FROM CENTS WHERE cents = 1998",
    # Strings that their declared types would reject or normalise.
    "SELECT Id FROM Orders WHERE Name = 'overlong'",
    "SELECT Id FROM Orders WHERE Code = 'a '",
    "SELECT Id FROM Orders WHERE Code = 'a'",
    "SELECT Id FROM Orders WHERE Code LIKE 'a' OR Code LIKE '%long' ORDER BY Id",
    "SELECT * FROM Codes ORDER BY Id",
    ("SELECT Id FROM Orders WHERE Code IN (?, ?) ORDER BY Id", ["a ", "overlong"]),
    *(f"SELECT N FROM {x} WHERE Token = '{y}'" for x in ("Tokens", "Named") for y in (KEY, NORMAL, "x", "y")),
    *(("SELECT N FROM Tokens WHERE Token = ?", [x]) for x in (KEY, NORMAL, "x")),
    f"SELECT N FROM Tokens WHERE Token IN ('{KEY}', 'x') ORDER BY N",
    f"SELECT N FROM Tokens WHERE Token <> '{KEY}' ORDER BY N",
    f"SELECT N FROM Tokens WHERE Token > '{KEY}' ORDER BY N",
    ("SELECT N FROM Tokens WHERE Token IN ? ORDER BY N", [[KEY, "x"]]),
    ("SELECT N FROM (SELECT Token, N FROM Tokens ORDER BY N LIMIT 2) T WHERE Token = ?", [KEY]),
    "SELECT N FROM Tokens WHERE Doc = 'no JSON'",
    """SELECT N FROM Tokens WHERE Tree = '{"b":1,"a":2}'""",
    f"INSERT INTO Tokens (Token, N) VALUES ('{KEY}', 4)",
    f"INSERT INTO Tokens (Token, N) VALUES ('{KEY}', 5) ON CONFLICT (Token) DO UPDATE SET N = excluded.N",
    ("INSERT INTO Tokens VALUES (?, ?, ?, ?)", ["y", "{", "[1,2]", 6]),
    f"INSERT INTO Tokens VALUES ('z', '{{', '', 7), ('{NORMAL.upper()}', '1', '[1,2]', 8), ('w', '', '', 9)",
    ("UPDATE Tokens SET Doc = ?, Tree = Doc || ']' WHERE Token = ?", ["}", KEY]),
    f"INSERT INTO Uses VALUES (1, '{KEY}')",
    f"INSERT INTO Uses SELECT 2, '{KEY.lower()}'",
    "SELECT Uses.Id, N FROM Uses JOIN Tokens USING (Token)",
    f"DELETE FROM Tokens WHERE Token = '{NORMAL.upper()}'",
    "SELECT * FROM Tokens ORDER BY N",
    ("INSERT INTO Lists VALUES (?, ?, ?, ?)", [2, [KEY], ["too long"], ["b"]]),
    "INSERT INTO Lists VALUES (3, '{y}', '{too long}', '{too long}')",
    ("SELECT Id FROM Lists WHERE Tokens = ?", [[KEY]]),
    "SELECT * FROM Lists ORDER BY Id",
    "INSERT INTO Orders (Id, Name, Code) VALUES (4, 'too long', 'b '), (5, 'too long', 'too long')",
    ("INSERT INTO Orders (Id, Name, Code) VALUES (?, ?, ?)", [6, "too long", "c  "]),
    "UPDATE Orders SET Name = Name || 'er', Code = Name || ' ' WHERE Id = 1 RETURNING Code",
    "UPDATE Orders SET Name = 'also too long' WHERE Id = 3",
    # Types whose names have another meaning now.
    "INSERT INTO Orders (Id, Tiny) VALUES (7, 128)",
    "UPDATE Orders SET Tiny = Tiny + 1 WHERE Id = 1",
    "SELECT Tiny + Tiny AS twice FROM Orders WHERE Id = 1",
    "INSERT INTO Orders (Id, Tiny, At, Price) VALUES (8, -1, '2024-06-01 12:00-04:00', 0.0015)",
    ("UPDATE Orders SET Price = ?, At = '2024-06-01 12:00' WHERE Id = 4", [0.00042]),
    "SELECT Id FROM Orders WHERE At = '2024-01-31 09:00+01:00'",
    "SELECT * FROM Orders ORDER BY Id",
    # Checks, defaults, generated columns and computed keys.
    "INSERT INTO Checked VALUES (1, 1.9, NULL, 2.99, 2)",
    "INSERT INTO Checked (Id, X) VALUES (2, 2.0)",
    "INSERT INTO Checked (Id, S) VALUES (3, '')",
    "INSERT INTO Checked (Id, Q) VALUES (4, 3)",
    "UPDATE Checked SET X = X + 0.05, N = N + 1",
    "UPDATE Checked SET X = X + 0.1",
    "SELECT * FROM Checked ORDER BY Id",
    "INSERT INTO Filled DEFAULT VALUES",
    "INSERT INTO Filled (Id, N) VALUES (NULL, DEFAULT)",
    "SELECT * FROM Filled ORDER BY Id",
    "INSERT INTO Derived (Id, X) VALUES (1, 1.9), (2, 0)",
    "UPDATE Derived SET X = -2.5 WHERE Id = 2",
    "SELECT * FROM Derived ORDER BY Id",
    "INSERT INTO Folded VALUES (1, 1.9), (2, 2.1)",
    "INSERT INTO Folded VALUES (3, 1.1)",
    # DDL on the old definitions.
    "CREATE TABLE IF NOT EXISTS Orders (Id INT)",
    "ALTER TABLE Orders RENAME COLUMN Ratio TO share",
    "ALTER TABLE Checked RENAME X TO y",
    "ALTER TABLE Filled ADD extra INT",
    "INSERT INTO Checked (Id, y) VALUES (5, 1.9)",
    "INSERT INTO Filled (extra) VALUES (1) RETURNING *",
    "CREATE VIEW later AS SELECT * FROM Cents WHERE Id < 3",
    "SELECT * FROM later ORDER BY Id",
    "CREATE TABLE copied AS SELECT Id, Name, Code, Tiny, At, Price FROM Orders",
    "SELECT * FROM copied ORDER BY Id",
]


def outcomes(store):
    """Run the steps. Return, by statement, its names and rows, its number of changed rows or its failure."""
    found = []
    for step in STEPS:
        sql, parameters = (step, []) if isinstance(step, str) else step
        try:
            result = store.sql(sql, parameters)
            if result is None:
                outcome = "done"
            elif sql.startswith("SELECT") or "RETURNING" in sql:
                outcome = repr((getattr(result, "returned", result).names, result.rows()))
            else:
                outcome = result.affected
        except CrescandoError:
            outcome = "failed"
        found.append([f"{sql} {parameters or ''}".strip(), outcome])
    return found


def write(folder):
    with crescando.open(folder / "store") as store:
        for statement in DEFINITIONS.strip().splitlines():
            try:
                store.sql(statement)
            except CrescandoError as error:
                print(f"This release refuses {statement:.40}: {error}")
    (folder / "store" / "store.lock").unlink(missing_ok=True)
    with tempfile.TemporaryDirectory() as temporary:
        copy = shutil.copytree(folder / "store", Path(temporary) / "store")
        with crescando.open(copy) as store:
            lines = ",\n".join(map(json.dumps, outcomes(store)))
    (folder / "outcomes.json").write_text(f"[\n{lines}\n]\n")


if __name__ == "__main__":
    write(Path(sys.argv[1]))
