"""The SQLAlchemy dialect: URLs, connections, generated keys and reflection."""
# mypy: allow-untyped-calls

from __future__ import annotations

from collections.abc import Callable
from numbers import Integral
from typing import Any

from sqlalchemy import URL, Engine, event, exc
from sqlalchemy.engine import default
from sqlalchemy.util import asbool

from crescando import __version__, dbapi
from crescando.client.expressions.expression import ColumnName, Identifier, resolve
from crescando.dbapi import column_types, compiler, sequences, stores
from crescando.dbapi.errors import translated
from crescando.errors import UnknownTableError
from crescando.schema import TableSchema

_NUMERIC_OPTIONS: dict[str, Callable[[str], object]] = {
    **dict.fromkeys(("routers", "storages", "supers", "replication", "seed"), int),
    **dict.fromkeys(("timeout_s", "connect_s"), float),
}


class _ExecutionContext(default.DefaultExecutionContext):
    def create_cursor(self) -> Any:
        # The only hook that runs after the parameters are collected and before they are converted.
        if isinstance(self.compiled, compiler.StatementCompiler) and self.compiled.key_parameters:
            self._generate_keys(self.compiled.key_column, self.compiled.key_parameters)
        return super().create_cursor()

    def _generate_keys(self, column: Any, names: tuple[str, ...]) -> None:
        driver, table = _driver(self.root_connection), column.table.name
        cells = [(row, name) for row in self.compiled_parameters for name in names]
        if missing := [(row, name) for row, name in cells if row[name] is None]:
            given = max((int(row[name]) for row, name in cells if isinstance(row[name], Integral)), default=0)
            with translated():
                schema = _find(driver, table)
                keys = sequences.allocate(driver, schema, column.name, len(missing), given)
            for (row, name), key in zip(missing, keys, strict=True):
                row[name] = key


class CrescandoDialect(default.DefaultDialect):
    """The dialect for ``crescando://`` URLs."""

    name = "crescando"
    driver = "dbapi"
    # With ?, the store cannot see that an expression with a parameter recurs in GROUP BY or ORDER BY.
    default_paramstyle = "numeric_dollar"

    statement_compiler = compiler.StatementCompiler
    ddl_compiler = compiler.SchemaCompiler
    preparer = compiler.Preparer
    type_compiler_cls = column_types.TypeCompiler
    colspecs = column_types.IMPLEMENTATIONS
    execution_ctx_cls = _ExecutionContext

    supports_statement_cache = True
    supports_alter = False
    supports_schemas = False
    supports_views = False
    supports_native_boolean = True
    supports_native_decimal = True
    supports_default_values = True
    supports_empty_insert = False
    supports_multivalues_insert = True
    returns_native_bytes = True
    postfetch_lastrowid = False
    insert_returning = update_returning = delete_returning = True
    insert_executemany_returning = insert_executemany_returning_sort_by_parameter_order = True

    def __init__(self, json_serializer: Any = None, json_deserializer: Any = None, **kw: Any) -> None:
        # SQLAlchemy would otherwise prefer the driver's style to the dialect's default.
        kw["paramstyle"] = kw.get("paramstyle") or self.default_paramstyle
        super().__init__(**kw)
        self._json_serializer, self._json_deserializer = json_serializer, json_deserializer
        self._memory = stores.private_memory()
        self._keepers: list[dbapi.Connection] = []

    # Connections.
    @classmethod
    def import_dbapi(cls) -> Any:
        return dbapi

    def create_connect_args(self, url: URL) -> Any:
        if url.username or url.password:
            raise exc.ArgumentError(
                "crescando authenticates by certificate; use ?tls=PATH&client=NAME in the URL"
            )
        query = dict(url.normalized_query)
        hosts = list(query.pop("host", ()))
        if url.host or url.port:
            hosts.insert(0, str(URL.create("x", host=url.host or "", port=url.port)).removeprefix("x://"))
        if hosts and url.database:
            raise exc.ArgumentError(
                "a URL names a cluster or a directory, not both; use crescando://host:port or crescando:///path"
            )
        options: dict[str, object] = {}
        for name, values in query.items():
            try:
                (options[name],) = map(_NUMERIC_OPTIONS.get(name, str), values)
            except ValueError:
                kind = "number" if name in _NUMERIC_OPTIONS else "value"
                raise exc.ArgumentError(
                    f"the URL option {name} takes one {kind}, not {', '.join(values)}"
                ) from None
        if (flag := options.get("atomic_statements")) is not None:
            try:
                options["atomic_statements"] = asbool(flag)
            except ValueError:
                raise exc.ArgumentError(
                    f"the URL option atomic_statements takes true or false, not {flag}"
                ) from None
        if "autocommit" in options:
            raise exc.ArgumentError("autocommit is not a URL option; pass isolation_level='AUTOCOMMIT'")
        database = f"crescando://{','.join(hosts)}" if hosts else url.database or stores.MEMORY
        return [], {**options, "database": self._memory if database == stores.MEMORY else database}

    def connect(self, *cargs: Any, **cparams: Any) -> Any:
        # An extra connection keeps the store open while the pool is empty or replaces its connections.
        if all(keeper.closed for keeper in self._keepers):
            self._keepers.append(dbapi.connect(*cargs, **cparams))
        return dbapi.connect(*cargs, **cparams)

    @classmethod
    def engine_created(cls, engine: Engine) -> None:
        event.listen(engine, "engine_disposed", _close_keepers)
        event.listen(engine, "checkout", _replace_if_closed)

    def is_disconnect(self, e: Exception, connection: Any, cursor: Any) -> bool:
        return isinstance(e, dbapi.InterfaceError) and connection is not None and connection.closed

    def do_ping(self, dbapi_connection: Any) -> bool:
        # Sessions reconnect by themselves, and a query would open a transaction.
        return not dbapi_connection.closed

    def _get_server_version_info(self, connection: Any) -> tuple[int, ...]:
        return tuple(int(part) for part in __version__.split(".") if part.isdecimal())

    # Statements and transactions.
    def do_execute(self, cursor: Any, statement: str, parameters: Any, context: Any = None) -> None:
        if statement != compiler.OMITTED:
            cursor.execute(statement, parameters)

    def do_execute_no_params(self, cursor: Any, statement: str, context: Any = None) -> None:
        self.do_execute(cursor, statement, ())

    def get_isolation_level_values(self, dbapi_conn: Any) -> Any:
        return ("SERIALIZABLE", "REPEATABLE READ", "READ COMMITTED", "READ UNCOMMITTED", "AUTOCOMMIT")

    def get_isolation_level(self, dbapi_connection: Any) -> Any:
        return (
            "AUTOCOMMIT"
            if dbapi_connection.autocommit
            else dbapi_connection.isolation_level or "SERIALIZABLE"
        )

    def set_isolation_level(self, dbapi_connection: Any, level: str) -> None:
        dbapi_connection.autocommit = level == "AUTOCOMMIT"
        dbapi_connection.isolation_level = None if dbapi_connection.autocommit else level

    def reset_isolation_level(self, dbapi_conn: Any) -> None:
        super().reset_isolation_level(dbapi_conn)
        if self._on_connect_isolation_level is None:
            # The default is reported as SERIALIZABLE, but unlike that level it reads no snapshot.
            dbapi_conn.isolation_level = None

    def detect_autocommit_setting(self, dbapi_conn: Any) -> bool:
        return bool(dbapi_conn.autocommit)

    # Reflection.
    def get_table_names(self, connection: Any, schema: str | None = None, **kw: Any) -> list[str]:
        driver = _driver(connection)
        with translated():
            names = () if schema else driver.store.tables(timeout_s=driver.timeout_s)
        return [name for name in names if name != sequences.TABLE]

    def has_table(self, connection: Any, table_name: str, schema: str | None = None, **kw: Any) -> bool:
        try:
            _reflect(connection, table_name, schema)
        except exc.NoSuchTableError:
            return False
        return True

    def get_columns(self, connection: Any, table_name: str, schema: str | None = None, **kw: Any) -> Any:
        return [
            {"name": x.name, "type": column_types.reflected(x.type), "nullable": x.nullable, "default": None}
            for x in _reflect(connection, table_name, schema).columns
        ]

    def get_pk_constraint(
        self, connection: Any, table_name: str, schema: str | None = None, **kw: Any
    ) -> Any:
        return {
            "name": None,
            "constrained_columns": list(_reflect(connection, table_name, schema).primary_key),
        }

    def get_indexes(self, connection: Any, table_name: str, schema: str | None = None, **kw: Any) -> Any:
        _reflect(connection, table_name, schema)
        return []

    def get_view_names(self, connection: Any, schema: str | None = None, **kw: Any) -> list[str]:
        return []

    get_foreign_keys = get_unique_constraints = get_check_constraints = get_indexes
    get_schema_names = get_sequence_names = get_materialized_view_names = get_view_names
    get_temp_table_names = get_temp_view_names = get_view_names


def _close_keepers(engine: Any) -> None:
    while engine.dialect._keepers:
        engine.dialect._keepers.pop().close()


def _replace_if_closed(dbapi_connection: Any, record: Any, proxy: Any) -> None:
    """Make the pool replace a connection that a fork inherited, also without ``pool_pre_ping``."""
    if dbapi_connection.closed:
        raise exc.DisconnectionError("the connection is closed or belongs to the parent process")


def _driver(connection: Any) -> dbapi.Connection:
    driver: dbapi.Connection = connection.connection.dbapi_connection
    return driver


def _find(driver: dbapi.Connection, name: str) -> TableSchema:
    """Return a table's current schema. A lower-case name is sent unquoted, so it matches in any case."""
    is_exact = name != name.lower() or getattr(name, "quote", False)
    names = driver.store.tables(timeout_s=driver.timeout_s)
    found = resolve((ColumnName if is_exact else Identifier)(str(name)), names)
    if found not in names:
        raise UnknownTableError(name, names)
    return driver.store.table(found).schema


def _reflect(connection: Any, name: str, schema: str | None) -> TableSchema:
    if schema:
        raise exc.NoSuchTableError(f"{schema}.{name}")
    with translated():
        try:
            return _find(_driver(connection), name)
        except UnknownTableError:
            raise exc.NoSuchTableError(name) from None
