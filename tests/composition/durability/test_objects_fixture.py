"""A stored directory with each kind of object in its checkpoint and log. Running the module writes one."""

import shutil
import sys
from pathlib import Path

import pytest

import crescando
from crescando.catalog.names import Namespace
from crescando.catalog.namespaces import database_entry
from crescando.errors import ConstraintError
from crescando.schema import ColumnDef, DataType, TableSchema
from tests.composition.durability import sample

OBJECTS = """
    CREATE SCHEMA {0};
    CREATE SEQUENCE {0}.numbers START 10 INCREMENT 10 MINVALUE 5 MAXVALUE 40 CYCLE;
    CREATE TABLE {0}.t (
        id serial PRIMARY KEY,
        n int DEFAULT nextval('{0}.numbers') UNIQUE NULLS NOT DISTINCT DEFERRABLE,
        s text,
        twice int GENERATED ALWAYS AS (2 * n) STORED
    );
    ALTER SEQUENCE {0}.numbers OWNED BY {0}.t.n;
    INSERT INTO {0}.t (s) VALUES ('a');
    BEGIN;
    CREATE UNIQUE INDEX folded ON {0}.t (lower(s)) INCLUDE (id) WHERE n > 0;
    CREATE VIEW {0}.v AS SELECT * FROM {0}.t;
    INSERT INTO {0}.t (s) VALUES ('b');
    COMMENT ON TABLE {0}.t IS 'a table';
    COMMENT ON COLUMN {0}.t.s IS 'a column';
    COMMIT;
    SELECT setval('{0}.numbers', 30), setval('{0}.t_id_seq', 6)
"""


def create(store, name):
    for statement in OBJECTS.format(name).split(";"):
        store.sql(statement)
    # Only the server parses CREATE DATABASE.
    store._dispatcher.backend.ddl.create_table(database_entry(store.schemas(), name)).result()
    schema = TableSchema(f"{name}/public.t", (ColumnDef("id", DataType.INT64),), "")
    store.create_table(schema).insert([{"id": 1}]).result()


def write(store):
    create(store, "checkpointed")
    store.cluster.checkpoint()
    create(store, "logged")


@pytest.mark.parametrize("name", ["checkpointed", "logged"])
def test_the_objects_keep_their_meaning(tmp_path, name):
    shutil.copytree(Path(__file__).parent / "stores" / "format-4-objects", tmp_path / "db")
    with crescando.open(tmp_path / "db") as store:
        store.sql(f"INSERT INTO {name}.t (s) VALUES ('c'), ('d')")
        rows = store.sql(f"SELECT * FROM {name}.v ORDER BY id").rows()
        assert rows == [(1, 10, "a", 20), (2, 20, "b", 40), (7, 40, "c", 80), (8, 5, "d", 10)]

        insert = f"INSERT INTO {name}.t (n, s) VALUES ($1, $2)"
        store.sql(insert, (None, "A"))
        for row, key in {(1, "A"): "folded", (None, "z"): "t_n_key"}.items():
            with pytest.raises(ConstraintError, match=key):
                store.sql(insert, row)

        schema = store.table(f"{name}.t").schema
        assert schema.namespace == Namespace(schema=name)
        assert schema.comments == (("", "", "a table"), ("column", "s", "a column"))
        assert [(x.is_deferrable, x.included) for x in schema.constraints] == [(True, ()), (False, ("id",))]
        assert schema.column("n").owns == (f"{name}.numbers",)

        other = store.table(f"{name}/public.t")
        assert other.schema.namespace == Namespace(name)
        assert other.select().rows() == [(1,)]


if __name__ == "__main__":
    sample.write_crashed(sys.argv[1], write)
