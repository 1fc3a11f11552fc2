"""SQL on a pin resolves schemas and types."""

import pytest

import crescando
from crescando.errors import StatementError


def test_a_pin_keeps_the_schemas_and_types_that_its_queries_name():
    with crescando.open() as store:
        for statement in (
            "CREATE SCHEMA app",
            "CREATE SCHEMA base",
            "CREATE TYPE app.mood AS ENUM ('sad', 'glad')",
            "CREATE TABLE base.t (id int PRIMARY KEY, mood app.mood)",
            "CREATE TABLE base.other (id int)",
            "INSERT INTO base.t VALUES (1, 'glad')",
            "CREATE VIEW app.inner_v AS SELECT * FROM base.t",
            "CREATE VIEW app.v AS SELECT * FROM app.inner_v",
        ):
            store.sql(statement)
        with store.pin("app.v") as pinned:
            store.sql("DELETE FROM base.t")
            assert pinned.sql("SELECT id FROM app.v WHERE mood > 'sad'::app.mood").rows() == [(1,)]
            assert pinned.sql("SELECT id FROM base.t").rows() == [(1,)]
            assert set(pinned.sizes()) == {"app.v", "app.inner_v", "base.t"}
            with pytest.raises(StatementError, match="does not exist"):
                pinned.sql("SELECT id FROM base.other")
