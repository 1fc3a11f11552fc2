"""The SQLAlchemy dialect: URLs, connections and execution."""
# mypy: allow-untyped-calls

import json
import sys
from collections.abc import Callable
from functools import partial
from importlib import import_module
from typing import Any

from sqlalchemy import URL, CheckConstraint, Engine, ForeignKeyConstraint, Index, UniqueConstraint, event, exc
from sqlalchemy.dialects.postgresql.base import PGExecutionContext
from sqlalchemy.schema import DropTable
from sqlalchemy.sql.compiler import InsertmanyvaluesSentinelOpts
from sqlalchemy.types import NullType
from sqlalchemy.util import asbool

from crescando import dbapi
from crescando.dbapi import column_types, compiler, ddl, legacy_columns, reflection, stores
from crescando.sql.postgres.settings import SERVER_VERSION

_NUMERIC_OPTIONS: dict[str, Callable[[str], object]] = {
    **dict.fromkeys(("routers", "storages", "supers", "replication", "seed"), int),
    **dict.fromkeys(("timeout_s", "connect_s"), float),
}

_HAS_DROPPED, _FAILURE = "crescando_has_dropped", "crescando_failure"
"""The keys in a connection's ``info`` by which `CrescandoDialect.do_commit` protects a dropped table."""


class _Name:
    """The dialect's name. Reading it registers `migrations`, if Alembic has been imported.

    Variants of types, ``@compiles`` and Alembic all select PostgreSQL's behaviour by this name. Alembic reads
    it first, and may be imported after the engine has connected.
    """

    def __get__(self, *_: object) -> str:
        if "alembic.runtime.migration" in sys.modules and "crescando.dbapi.migrations" not in sys.modules:
            import_module("crescando.dbapi.migrations")
        return "postgresql"


class ExecutionContext(PGExecutionContext):
    """The execution of one statement."""

    dialect: Any
    cursor: Any

    def post_exec(self) -> None:
        if oids := self.cursor._oids:  # The type codes of JSON and UUIDs would be those of strings.
            described = zip(self.cursor.description, oids, strict=True)
            self.cursor.description = tuple(each._replace(type_code=oid) for each, oid in described)

    def handle_dbapi_exception(self, e: BaseException) -> None:
        info = self._dbapi_connection.info
        if info.get(_HAS_DROPPED) and isinstance(e, dbapi.Error):
            info[_FAILURE] = type(e)(f"the transaction has been rolled back: {e}", sqlstate=e.sqlstate)

    def get_result_processor(self, type_: Any, colname: str, coltype: Any) -> Any:
        if isinstance(type_, NullType) and isinstance(coltype, int):
            return column_types.decoder(coltype, self.dialect._json_deserializer or json.loads)
        return super().get_result_processor(type_, colname, coltype)


class CrescandoDialect(reflection.ReflectingDialect):
    """The dialect for ``crescando://`` URLs."""

    name: Any = _Name()
    driver = "dbapi"
    # A ? could also be an operator of jsonb.
    default_paramstyle = "numeric_dollar"

    statement_compiler = compiler.StatementCompiler
    ddl_compiler = ddl.SchemaCompiler
    type_compiler_cls = column_types.TypeCompiler
    colspecs = column_types.IMPLEMENTATIONS
    execution_ctx_cls = ExecutionContext
    connection_cls: type[dbapi.Connection] = dbapi.Connection

    enforces_constraints = True
    construct_arguments: Any = tuple(
        (kind, {"enforced": None})
        for kind in (CheckConstraint, ForeignKeyConstraint, Index, UniqueConstraint)
    )

    supports_statement_cache = True
    supports_native_decimal = True
    insert_null_pk_still_autoincrements = True
    supports_virtual_generated_columns = False
    # Keys are generated in the order of VALUES, so SQLAlchemy needs no sorted subquery.
    insertmanyvalues_implicit_sentinel = InsertmanyvaluesSentinelOpts.ANY_AUTOINCREMENT
    # A page of an INSERT is then short enough for the statement cache.
    insertmanyvalues_max_parameters = 2000
    _backslash_escapes = False

    def __init__(self, json_serializer: Any = None, json_deserializer: Any = None, **kw: Any) -> None:
        # SQLAlchemy would otherwise prefer the driver's style to the dialect's default.
        kw["paramstyle"] = kw.get("paramstyle") or self.default_paramstyle
        super().__init__(json_serializer=json_serializer, json_deserializer=json_deserializer, **kw)
        self._memory = stores.private_memory()
        self._keepers: list[dbapi.Connection] = []
        self.connect_options: dict[str, Any] = {}

    # Connections.
    @classmethod
    def get_dialect_cls(cls, url: URL) -> type[CrescandoDialect]:
        # Alembic's offline mode reads the URL only here.
        return RecordingDialect if only_records(url) else cls

    @classmethod
    def get_async_dialect_cls(cls, url: URL) -> Any:
        return url.set(drivername="crescando+asyncio").get_dialect()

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
        open_one = partial(self.connection_cls._open, *cargs, **cparams)
        # An extra connection keeps the store open while the pool is empty or replaces its connections.
        if all(keeper.closed for keeper in self._keepers):
            self._keepers.append(self.connection_cls._blocking(open_one))
            self.connect_options = cparams
        return open_one()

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
        return tuple(map(int, SERVER_VERSION.split(".")))

    def _set_backslash_escapes(self, connection: Any) -> None:
        """Do nothing, since strings always conform to the standard."""

    # Statements and transactions.
    def do_execute(self, cursor: Any, statement: str, parameters: Any, context: Any = None) -> None:
        legacy_columns.check(context)
        if context is not None and context.isddl:
            context.compiled.run(cursor, statement)
            if isinstance(context.compiled.statement, DropTable):
                context._dbapi_connection.info[_HAS_DROPPED] = cursor.connection.in_transaction
        else:
            cursor.execute(statement, parameters)

    def do_executemany(self, cursor: Any, statement: str, parameters: Any, context: Any = None) -> None:
        legacy_columns.check(context)
        cursor.executemany(statement, parameters)

    def do_execute_no_params(self, cursor: Any, statement: str, context: Any = None) -> None:
        self.do_execute(cursor, statement, (), context)

    def do_begin(self, dbapi_connection: Any) -> None:
        dbapi_connection.info[_HAS_DROPPED] = dbapi_connection.info[_FAILURE] = None

    def do_rollback_to_savepoint(self, connection: Any, name: str) -> None:
        super().do_rollback_to_savepoint(connection, name)
        connection.info[_FAILURE] = None

    def do_commit(self, dbapi_connection: Any) -> None:
        # pandas commits even after a failure, and relies on PostgreSQL to restore the table that it replaces.
        if failure := dbapi_connection.info.pop(_FAILURE, None):
            dbapi_connection.rollback()
            raise failure
        dbapi_connection.commit()

    def get_isolation_level_values(self, dbapi_conn: Any) -> Any:
        return ("SERIALIZABLE", "REPEATABLE READ", "READ COMMITTED", "READ UNCOMMITTED", "AUTOCOMMIT")

    def get_isolation_level(self, dbapi_connection: Any) -> Any:
        if dbapi_connection.autocommit:
            return "AUTOCOMMIT"
        return dbapi_connection.isolation_level or "READ COMMITTED"

    def set_isolation_level(self, dbapi_connection: Any, level: str) -> None:
        dbapi_connection.autocommit = level == "AUTOCOMMIT"
        dbapi_connection.isolation_level = None if dbapi_connection.autocommit else level

    def get_readonly(self, connection: Any) -> bool:
        return bool(connection.read_only)

    def set_readonly(self, connection: Any, value: bool) -> None:
        connection.read_only = value

    def get_deferrable(self, connection: Any) -> bool:
        return True

    def set_deferrable(self, connection: Any, value: bool) -> None:
        """Do nothing, since no read-only transaction can conflict."""

    def detect_autocommit_setting(self, dbapi_conn: Any) -> bool:
        return bool(dbapi_conn.autocommit)


class RecordingDialect(CrescandoDialect):
    """The dialect for URLs with ``constraints=record``."""

    enforces_constraints = False
    # ``drop_all`` can then drop a cycle of foreign keys without knowing their names.
    supports_alter = False
    supports_statement_cache = True


def only_records(url: URL) -> bool:
    """Return whether a URL has ``constraints=record``."""
    values = url.normalized_query.get("constraints", ("enforce",))
    if values not in (("enforce",), ("record",)):
        raise exc.ArgumentError(
            f"the URL option constraints takes enforce or record, not {', '.join(values)}"
        )
    return values == ("record",)


def _close_keepers(engine: Any) -> None:
    while engine.dialect._keepers:
        keeper = engine.dialect._keepers.pop()
        keeper._blocking(keeper.close)


def _replace_if_closed(dbapi_connection: Any, record: Any, proxy: Any) -> None:
    """Make the pool replace a connection that a fork inherited, also without ``pool_pre_ping``."""
    if dbapi_connection.closed:
        raise exc.DisconnectionError("the connection is closed or belongs to the parent process")
