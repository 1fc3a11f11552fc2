"""Scripts with sequences have the results that they had in 0.2.0."""

import pytest

import crescando
from tests.cli.test_dumps import load

TABLE = "CREATE TABLE IF NOT EXISTS t (id INT DEFAULT nextval('q'), a INT);"
INSERT = "INSERT INTO t (a) VALUES (0);"
SCRIPTS = {
    f"CREATE SEQUENCE q; {TABLE} {INSERT}" * 2: [1, 2],
    f"DROP TABLE IF EXISTS t; CREATE SEQUENCE q START 5; {TABLE} {INSERT}" * 2: [5],
    f"CREATE SEQUENCE q; {TABLE} DROP SEQUENCE q; DROP SEQUENCE q CASCADE; {INSERT}": [1],
    f"CREATE SEQUENCE q; {TABLE} INSERT INTO t VALUES (7, 0); {INSERT}": [7, 8],
    f"CREATE SEQUENCE q; {TABLE} {INSERT} TRUNCATE t RESTART IDENTITY; {INSERT}": [1],
    f"CREATE SEQUENCE q; {TABLE} ALTER TABLE t ALTER id RESTART WITH 40, ADD b INT; {INSERT}": [40],
    f"CREATE SEQUENCE main.q START 0 INCREMENT 5 MAXVALUE 3 OWNED BY t.id; {TABLE} {INSERT * 2}": [0, 5],
    f"{TABLE} SELECT setval('q', -3); SELECT setval('absent', 3); {INSERT}": [-2],
    f"CREATE TABLE T (Id SERIAL, a INT); SELECT setval('T_Id_seq', 9, false); {INSERT}": [9],
    f"{TABLE} SELECT setval('t_id_seq', 9); {INSERT}": [10],
    f"CREATE TABLE o (id SERIAL); {TABLE.replace('q', 'o_id_seq')} DROP TABLE o; {INSERT}": [1],
    f"CREATE TABLE o (id SERIAL); {TABLE.replace('q', 'o_id_seq')} DROP TABLE o CASCADE; {INSERT}": [1],
    f"CREATE TABLE t (id INT GENERATED ALWAYS AS IDENTITY (SEQUENCE NAME t), a INT); {INSERT}": [1],
    "-- PostgreSQL database dump\n"
    + f"DROP TABLE IF EXISTS t; CREATE SEQUENCE q; {TABLE} SELECT setval('q', 3); {INSERT}" * 2: [4],
}


@pytest.mark.parametrize("script", SCRIPTS, ids=range(len(SCRIPTS)))
def test_generated_values(tmp_path, script):
    with crescando.open(timeout_s=60) as store:
        load(store, tmp_path, script)
        assert sorted(x for (x,) in store.sql("SELECT id FROM t").rows()) == SCRIPTS[script]


def test_setval_finds_a_sequence_without_a_column(tmp_path):
    with crescando.open(timeout_s=60) as store:
        load(store, tmp_path, "-- PostgreSQL database dump\nCREATE SCHEMA s; CREATE SEQUENCE s.q;")
        load(store, tmp_path, "SELECT pg_catalog.setval('s.q', 7, true);")
        assert store.sql("SELECT nextval('s.q')").rows() == [(8,)]
