"""The SQLAlchemy dialect: URLs, connections and execution."""
# mypy: allow-untyped-calls

from __future__ import annotations

import sys
from collections.abc import Callable
from importlib import import_module
from numbers import Integral
from typing import Any

from sqlalchemy import URL, CheckConstraint, Engine, ForeignKeyConstraint, Index, UniqueConstraint, event, exc
from sqlalchemy.dialects.postgresql.base import PGIdentifierPreparer
from sqlalchemy.engine import default
from sqlalchemy.engine.interfaces import ExecuteStyle
from sqlalchemy.sql.compiler import InsertmanyvaluesSentinelOpts
from sqlalchemy.util import asbool

from crescando import __version__, dbapi
from crescando.dbapi import column_types, compiler, ddl, reflection, sequences, stores
from crescando.dbapi.catalog import Catalog
from crescando.dbapi.errors import translated
from crescando.dbapi.legacy_columns import ModelColumn, is_legacy
from crescando.sql.lexer import NAME_BYTES_MAX

_NUMERIC_OPTIONS: dict[str, Callable[[str], object]] = {
    **dict.fromkeys(("routers", "storages", "supers", "replication", "seed"), int),
    **dict.fromkeys(("timeout_s", "connect_s"), float),
}


class _Name:
    """The dialect's name. Reading it registers the Alembic support, if Alembic has been imported.

    Alembic looks its support up by this name, and may be imported after the engine has connected.
    """

    def __get__(self, *_: object) -> str:
        if "alembic.runtime.migration" in sys.modules:
            import_module("crescando.dbapi.migrations")
        return "crescando"


class _ExecutionContext(default.DefaultExecutionContext):
    _is_unpaged = False
    _overrides_identity = False
    """Whether the statement supplies reserved keys to a ``GENERATED ALWAYS`` column."""

    @classmethod
    def _init_compiled(  # type: ignore[override]
        cls, dialect: Any, connection: Any, pooled: Any, options: Any, compiled: Any, *args: Any, **kw: Any
    ) -> Any:
        if isinstance(compiled, compiler.StatementCompiler) and compiled.candidates:
            with translated():
                legacy = _legacy_among(compiled.candidates, reflection.driver_of(connection), options)
            compiled = compiled.variant(legacy)
        return super()._init_compiled(dialect, connection, pooled, options, compiled, *args, **kw)

    def create_cursor(self) -> Any:
        # The only hook that runs after the parameters are collected and before they are converted.
        if isinstance(self.compiled, compiler.StatementCompiler) and self.compiled.key_parameters:
            self._generate_keys(self.compiled.key_column, self.compiled.key_parameters)
        return super().create_cursor()

    def pre_exec(self) -> None:
        # SQLAlchemy would send pages of rows. Unlike with ``executemany``, each would commit by itself under
        # autocommit, and a subquery would not see the preceding rows.
        is_paged = self.execute_style is ExecuteStyle.INSERTMANYVALUES
        if is_paged and (self._dbapi_connection.autocommit or "(SELECT " in self.statement):
            self.execute_style, self._is_unpaged = ExecuteStyle.EXECUTEMANY, True
        if self._overrides_identity:
            self.statement = self.statement.replace(") VALUES (", ") OVERRIDING SYSTEM VALUE VALUES (", 1)

    def post_exec(self) -> None:
        if self._is_unpaged:
            self.execute_style = ExecuteStyle.INSERTMANYVALUES
            self._insertmanyvalues_rows = list(self.cursor.fetchall())

    def _generate_keys(self, column: Any, names: tuple[str, ...]) -> None:
        cells = [(row, name) for row in self.compiled_parameters for name in names]
        driver = reflection.driver_of(self.root_connection)
        missing = [(row, name) for row, name in cells if row[name] is None or row[name] is compiler.OMITTED]
        # SQLAlchemy needs the keys in advance if it cannot use RETURNING, or to match its rows to parameters.
        is_returned = column.table.implicit_returning and not self.executemany
        schema = _translated_schema(column.table.schema, self.execution_options)
        if missing and not (is_returned and sequences.fills_null(driver, column, schema)):
            given = max((int(row[name]) for row, name in cells if isinstance(row[name], Integral)), default=0)
            with translated():
                table, stored = sequences.find_column(driver, column.table.name, column.name, schema)
                keys = sequences.allocate(driver, table, stored.name, len(missing), given)
            is_always = stored.identity is not None and stored.identity.is_always
            self._overrides_identity = is_always and len(missing) == len(cells)
            for (row, name), key in zip(missing, keys, strict=True):
                row[name] = key


def _translated_schema(schema: str | None, options: Any) -> str | None:
    renamed: dict[str | None, str | None] = options.get("schema_translate_map") or {}
    return renamed.get(schema, schema)


def _legacy_among(
    columns: set[ModelColumn], driver: dbapi.Connection, options: Any
) -> frozenset[ModelColumn]:
    """Return the columns that need conversion."""

    def look_up(catalog: Catalog) -> dict[ModelColumn, Any]:
        return {x: catalog.column(_translated_schema(x.schema, options), x.table, x.name) for x in columns}

    stored = look_up(Catalog.cached(driver))
    if not all(stored.values()):
        stored = look_up(Catalog.fetch(driver))
    return frozenset(name for name, column in stored.items() if column and is_legacy(column))


class CrescandoDialect(reflection.ReflectingDialect):
    """The dialect for ``crescando://`` URLs."""

    name: Any = _Name()
    driver = "dbapi"
    # A ? could also be an operator of jsonb.
    default_paramstyle = "numeric_dollar"

    statement_compiler = compiler.StatementCompiler
    ddl_compiler = ddl.SchemaCompiler
    preparer = PGIdentifierPreparer
    type_compiler_cls = column_types.TypeCompiler
    colspecs = column_types.IMPLEMENTATIONS
    execution_ctx_cls = _ExecutionContext

    enforces_constraints = False
    construct_arguments: Any = tuple(
        (kind, {"enforced": None})
        for kind in (CheckConstraint, ForeignKeyConstraint, Index, UniqueConstraint)
    )

    max_identifier_length = NAME_BYTES_MAX
    supports_statement_cache = True
    supports_alter = False
    supports_identity_columns = True
    supports_native_boolean = True
    supports_native_decimal = True
    supports_default_values = True
    supports_empty_insert = False
    supports_multivalues_insert = True
    returns_native_bytes = True
    postfetch_lastrowid = False
    insert_null_pk_still_autoincrements = True
    insert_returning = update_returning = delete_returning = True
    update_returning_multifrom = delete_returning_multifrom = True
    use_insertmanyvalues = True
    insertmanyvalues_implicit_sentinel = InsertmanyvaluesSentinelOpts.ANY_AUTOINCREMENT

    # SQLAlchemy's PostgreSQL compiler reads these.
    _backslash_escapes = False
    _supports_jsonb_subscripting = False

    def __init__(self, json_serializer: Any = None, json_deserializer: Any = None, **kw: Any) -> None:
        # SQLAlchemy would otherwise prefer the driver's style to the dialect's default.
        kw["paramstyle"] = kw.get("paramstyle") or self.default_paramstyle
        super().__init__(**kw)
        self._json_serializer, self._json_deserializer = json_serializer, json_deserializer
        self._memory = stores.private_memory()
        self._keepers: list[dbapi.Connection] = []

    # Connections.
    @classmethod
    def get_dialect_cls(cls, url: URL) -> type[CrescandoDialect]:
        # Alembic's offline mode reads the URL only here.
        values = url.normalized_query.get("constraints", ("record",))
        if values not in (("enforce",), ("record",)):
            raise exc.ArgumentError(
                f"the URL option constraints takes enforce or record, not {', '.join(values)}"
            )
        return EnforcingDialect if values == ("enforce",) else cls

    @classmethod
    def import_dbapi(cls) -> Any:
        return dbapi

    def create_connect_args(self, url: URL) -> Any:
        if url.username or url.password:
            raise exc.ArgumentError(
                "crescando authenticates by certificate; use ?tls=PATH&client=NAME in the URL"
            )
        query = dict(url.normalized_query)
        query.pop("constraints", None)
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
        for name in options.keys() & {"atomic_statements", "read_only", "reuse", "shared"}:
            try:
                options[name] = asbool(options[name])
            except ValueError:
                raise exc.ArgumentError(
                    f"the URL option {name} takes true or false, not {options[name]}"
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
        if context is not None and context.isddl:
            context.compiled.run(cursor, statement)
        else:
            cursor.execute(statement, parameters)

    def do_execute_no_params(self, cursor: Any, statement: str, context: Any = None) -> None:
        self.do_execute(cursor, statement, (), context)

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


class EnforcingDialect(CrescandoDialect):
    """The dialect for URLs with ``constraints=enforce``."""

    enforces_constraints = True
    # ``drop_all`` must drop the foreign keys of a cycle before their tables.
    supports_alter = True
    supports_statement_cache = True


def _close_keepers(engine: Any) -> None:
    while engine.dialect._keepers:
        engine.dialect._keepers.pop().close()


def _replace_if_closed(dbapi_connection: Any, record: Any, proxy: Any) -> None:
    """Make the pool replace a connection that a fork inherited, also without ``pool_pre_ping``."""
    if dbapi_connection.closed:
        raise exc.DisconnectionError("the connection is closed or belongs to the parent process")
