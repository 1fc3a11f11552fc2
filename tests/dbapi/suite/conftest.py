import warnings

import pytest

pytest.register_assert_rewrite("sqlalchemy.testing.assertions")

from sqlalchemy.testing.plugin.pytestplugin import *  # noqa: E402, F403


@pytest.fixture(scope="session", autouse=True)
def _provision():
    from sqlalchemy.testing import asyncio, config, provision

    @provision.temp_table_keyword_args.for_db("crescando")
    def _temporary(*_):
        return {"prefixes": ["TEMPORARY"]}

    @provision.set_default_schema_on_connection.for_db("crescando")
    def _set_path(_, connection, schema):
        connection.execute(f"SET search_path = {schema}").execute("COMMIT")

    def create_schemas():
        with config.db.begin() as connection:
            for name in ("test_schema", "test_schema_2"):
                connection.exec_driver_sql(f"CREATE SCHEMA {name}")

    asyncio._maybe_async(create_schemas)


@pytest.fixture(scope="class", autouse=True)
def _allow_stored_columns():
    # As for PostgreSQL before 18, SQLAlchemy warns that it adds STORED.
    warnings.filterwarnings("ignore", "Computed column .* is being created as 'STORED'")
