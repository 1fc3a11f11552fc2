"""Run-time parameters. A value that would change the meaning of statements is refused."""

import re
from collections.abc import Callable, Mapping
from functools import partial
from math import inf
from typing import NamedTuple

import crescando
from crescando.catalog.datatypes.temporal.datetime_strings import date_order
from crescando.catalog.names import DATABASE
from crescando.sql.clock import Clock
from crescando.sql.parser.control import LEVELS
from crescando.sql.postgres import zones
from crescando.sql.postgres.settings import (
    DURATION,
    SERVER_VERSION,
    SERVER_VERSION_NUMBER,
    UNITS_MS,
    format_duration,
    milliseconds,
)
from crescando.sql.postgres.source_settings import LOCALES
from crescando.sql.search_path import DEFAULT_SETTING, SearchPath, split_names
from crescando_postgres.access.roles import roles_of
from crescando_postgres.auth import USER
from crescando_postgres.errors import PgError
from crescando_postgres.follow.progress.freshness import MAX_LAG
from crescando_postgres.follow.progress.gate import IGNORED
from crescando_postgres.keepalives import TCP_SETTINGS, TcpSetting

CUSTOM_SETTINGS_MAX = 200
VALUE_LENGTH_MAX = 16_384


ROLE_SETTINGS = ("role", "session_authorization")

_ROLE_OID, _SESSION_OID = "OID of role", "OID of session_authorization"
"""A `State` has these with its `ROLE_SETTINGS`, whose names can pass to other roles."""

SESSION_TIMEOUTS = ("idle_in_transaction_session_timeout", "idle_session_timeout", "transaction_timeout")

SLOW_LOG = "log_min_duration_statement"

_SET_BY_CLIENT = "set by the client: "
"""Precedes a name in a `State`, if the client has replaced a default of the source that is ignored."""

_Check = Callable[[str], str | None]
"""Returns the canonical form of a value, or None if it is invalid or not supported."""

_UNITS_KB = {"TB": 1 << 30, "GB": 1 << 20, "MB": 1 << 10, "8kB": 8, "kB": 1, "B": 1 / 1024}
_QUANTITY = re.compile(r"\s*(-?[0-9]{1,12}(?:\.[0-9]{0,12})?)\s*([A-Za-z]*)\s*")
_CUSTOM_NAME = re.compile(r"[^\W\d][\w$]*(\.[^\W\d][\w$]*)+")


def boolean(value: str) -> str | None:
    """Return "on" or "off", or None if `value` is not a Boolean."""
    if (value := value.lower()) in ("on", "true", "t", "yes", "y", "1"):
        return "on"
    return "off" if value in ("off", "false", "f", "no", "n", "0") else None


def duration(value: str) -> str | None:
    return None if (n := milliseconds(value)) is None else format_duration(n)


def _tcp_value(setting: TcpSetting, value: str) -> str | None:
    """Return the number in the setting's unit. As in PostgreSQL, SHOW reports the default instead of 0."""
    found = DURATION.fullmatch(value)
    if found is None or (found[2] and not setting.unit):
        return None
    scale = UNITS_MS[found[2]] / UNITS_MS[setting.unit] if found[2] else 1
    number = round(float(found[1]) * scale)
    return str(number or setting.default) if number < 1 << 31 else None


def _one_of(*allowed: str) -> _Check:
    return lambda value: value.lower() if value.lower() in allowed else None


def _always(state: str) -> _Check:
    return lambda value: state if boolean(value) == state else None


def _encoding(value: str) -> str | None:
    # SQL_ASCII asks for no conversion, and is what psql requests in the C locale.
    name = re.sub(r"[^a-z0-9]", "", value.lower())
    return {"utf8": "UTF8", "unicode": "UTF8", "sqlascii": "SQL_ASCII"}.get(name)


def _date_style(value: str, current: str = "MDY") -> str | None:
    return (order := date_order(value, current)) and f"ISO, {order}"


def _has_plain_formats(name: str, locale: str) -> bool:
    """Return whether a value of one of the `LOCALES` gives the results of the locale C."""
    language = locale.partition(".")[0]
    return language in ("", "C", "POSIX") or (language == "en_US" and name != "lc_monetary")


def _search_path(value: str) -> str | None:
    return None if split_names(value, ",") is None else value


class _Setting(NamedTuple):
    name: str
    default: str
    check: _Check | None
    """None if the setting cannot be changed."""
    supported: str = ""
    """The supported values, if PostgreSQL accepts more."""
    unit: str | None = None
    """The unit of a number that is written without one."""


_SWITCHES = (
    "check_function_bodies enable_bitmapscan enable_hashagg enable_hashjoin enable_indexonlyscan "
    "enable_indexscan enable_material enable_mergejoin enable_nestloop enable_seqscan enable_sort "
    "enable_async_append enable_gathermerge enable_incremental_sort enable_memoize enable_parallel_append "
    "enable_parallel_hash enable_partition_pruning enable_tidscan geqo parallel_leader_participation "
    "escape_string_warning row_security synchronize_seqscans"
)
_CONSTANTS = {
    "block_size": "8192",
    "in_hot_standby": "off",
    "integer_datetimes": "on",
    "is_superuser": "off",
    "lc_collate": "C",
    "lc_ctype": "C.UTF-8",
    "max_identifier_length": "63",
    "max_index_keys": "32",
    "max_prepared_transactions": "0",
    "server_encoding": "UTF8",
    "server_version": SERVER_VERSION,
    "server_version_num": SERVER_VERSION_NUMBER,
}
_WITHOUT_EFFECT = {
    "client_min_messages": "notice",
    "constraint_exclusion": "partition",
    "cpu_index_tuple_cost": "0.005",
    "cpu_operator_cost": "0.0025",
    "cpu_tuple_cost": "0.01",
    "cursor_tuple_fraction": "0.1",
    "default_statistics_target": "100",
    "default_table_access_method": "heap",
    "default_tablespace": "",
    "effective_io_concurrency": "1",
    "from_collapse_limit": "8",
    "geqo_threshold": "12",
    "hash_mem_multiplier": "2",
    "jit_above_cost": "100000",
    "join_collapse_limit": "8",
    "lc_messages": "C",
    "max_parallel_maintenance_workers": "0",
    "max_parallel_workers": "0",
    "max_parallel_workers_per_gather": "0",
    "parallel_setup_cost": "1000",
    "parallel_tuple_cost": "0.1",
    "plan_cache_mode": "auto",
    "random_page_cost": "4",
    "seq_page_cost": "1",
    "synchronous_commit": "on",
    "xmloption": "content",
}
_SIZES_WITHOUT_EFFECT = {
    "effective_cache_size": ("4GB", "8kB"),
    "maintenance_work_mem": ("64MB", "kB"),
    "min_parallel_index_scan_size": ("512kB", "8kB"),
    "min_parallel_table_scan_size": ("8MB", "8kB"),
    "temp_buffers": ("8MB", "8kB"),
    "work_mem": ("4MB", "kB"),
}
_DURATIONS = {
    **dict.fromkeys((*SESSION_TIMEOUTS, "lock_timeout", "statement_timeout", MAX_LAG), "0"),
    # The server detects lost clients and deadlocks whatever these are.
    "client_connection_check_interval": "0",
    "deadlock_timeout": "1s",
}
_SETTINGS = {
    each.name.lower(): each
    for each in (
        *(_Setting(name, value, None) for name, value in _CONSTANTS.items()),
        *(_Setting(name, value, str) for name, value in _WITHOUT_EFFECT.items()),
        *(_Setting(name, "on", boolean) for name in _SWITCHES.split()),
        *(_Setting(name, value, str, unit=unit) for name, (value, unit) in _SIZES_WITHOUT_EFFECT.items()),
        *(_Setting(name, value, duration, unit="ms") for name, value in _DURATIONS.items()),
        *(_Setting(name, "C", str, "the locale that SHOW reports") for name in LOCALES),
        *(
            _Setting(name, str(x.default), partial(_tcp_value, x), unit=x.unit or None)
            for name, x in TCP_SETTINGS.items()
        ),
        _Setting("application_name", "", lambda value: re.sub(r"[^ -~]", "?", value[:63])),
        _Setting("array_nulls", "on", _always("on"), "on"),
        _Setting("bytea_output", "hex", _one_of("hex", "escape")),
        _Setting("client_encoding", "UTF8", _encoding, "UTF8"),
        _Setting("crescando.ddl_commits", "off", boolean),
        _Setting("crescando.reuse", "on", boolean),
        _Setting("DateStyle", "ISO, MDY", _date_style, "ISO with MDY, DMY or YMD"),
        _Setting("default_transaction_deferrable", "off", boolean),
        _Setting("default_transaction_isolation", "read committed", _one_of(*LEVELS)),
        _Setting("default_transaction_read_only", "off", boolean),
        _Setting("default_with_oids", "off", _always("off"), "off"),
        _Setting("extra_float_digits", "1", _one_of("1", "2", "3"), "1, 2 or 3"),
        _Setting("IntervalStyle", "postgres", _one_of("postgres", "iso_8601"), "postgres or iso_8601"),
        _Setting(SLOW_LOG, "-1", lambda x: "-1" if x.strip() in ("-1", "-1ms") else duration(x), unit="ms"),
        _Setting("max_connections", "", None),
        _Setting("jit", "off", boolean),
        _Setting("password_encryption", "scram-sha-256", _one_of("scram-sha-256"), "scram-sha-256"),
        _Setting("role", "none", _one_of("none"), "NONE"),
        _Setting("search_path", DEFAULT_SETTING, _search_path),
        _Setting("session_authorization", "", None),
        _Setting("session_replication_role", "origin", _one_of("origin", "local"), "origin"),
        _Setting("standard_conforming_strings", "on", _always("on"), "on"),
        _Setting("TimeZone", "UTC", zones.checked),
        _Setting("transform_null_equals", "off", _always("off"), "off"),
    )
}
_DEFAULTS = {name: each.default for name, each in _SETTINGS.items()}

REPORTED = (
    "application_name",
    "client_encoding",
    "DateStyle",
    "default_transaction_read_only",
    "in_hot_standby",
    "integer_datetimes",
    "IntervalStyle",
    "is_superuser",
    "server_encoding",
    "server_version",
    "session_authorization",
    "standard_conforming_strings",
    "TimeZone",
)
"""The settings that ParameterStatus messages report."""


def display_name(name: str) -> str:
    """Return the usual spelling of a name in lower case."""
    return _SETTINGS[name].name if name in _SETTINGS else name


def in_base_unit(name: str, value: str) -> tuple[str, str | None]:
    """Return a value and its unit as ``pg_settings`` lists them, such as 300000 and ms for ``5min``."""
    unit = _SETTINGS[name].unit if name in _SETTINGS else None
    sizes = UNITS_MS if unit in UNITS_MS else _UNITS_KB
    if unit and (found := _QUANTITY.fullmatch(value)) and (written := found[2] or unit) in sizes:
        value = str(round(float(found[1]) * sizes[written] / sizes[unit]))
    return value, unit


class State(NamedTuple):
    """The values that differ from the defaults. The mappings are replaced, never modified."""

    session: Mapping[str, str]
    """As they will be after a commit."""
    current: Mapping[str, str]
    """With those of SET LOCAL."""


class Settings:
    """The settings of one session, by name in lower case. Changes are undone with their transaction."""

    def __init__(
        self,
        user: str,
        login: int,
        is_read_only: bool,
        warn: Callable[[PgError], None],
        store: crescando.Session,
    ) -> None:
        self._store, self._locking, self.clock = store, store.locking, Clock()
        self.path = SearchPath(user=user)
        self.login = login
        """The OID of `user`, or 0 for a built-in login. `path` has the current role."""
        self.authorize_session: Callable[[str], int] | None = None
        """Authorizes SET SESSION AUTHORIZATION, and returns the role's OID."""
        self.assume: Callable[[str], int] | None = None
        """Authorizes SET ROLE, and returns the role's OID."""
        self.is_superuser: Callable[[], bool] = lambda: False
        self.on_change: Callable[[], None] | None = None
        """Called whenever `state` has been replaced."""
        self._names = {0: USER} | {login: user}
        """The names of the roles that the session has had, by their values of `SearchPath.role`."""
        self._ignored: list[str] = []
        self._exposed: list[str] = []
        self.user, self._is_read_only_login, self._warn = user, is_read_only, warn
        self._initial: Mapping[str, str] = {
            "session_authorization": user,
            "role": "none",
            _SESSION_OID: str(login),
            _ROLE_OID: "",
            "default_transaction_read_only": "on" if is_read_only else "off",
        }
        self._custom: dict[str, str] = {}
        """As in PostgreSQL, a custom setting stays defined, and empty, after a reset or a rollback."""
        self.committed = State(self._initial, self._initial)
        self.restore(self.committed)

    @property
    def session_user(self) -> str:
        """The name of `session_role`."""
        return self._names[self.session_role]

    @property
    def session_role(self) -> int:
        """`login`, unless SET SESSION AUTHORIZATION has replaced it."""
        return int(self.state.current[_SESSION_OID])

    def follow_renames(self) -> bool:
        """Update the names of the session's roles, and return whether one was renamed or dropped."""
        roles = roles_of(self._store.schemas())
        names = {oid: roles.name_of(oid) if oid else name for oid, name in self._names.items()}
        if names == self._names:
            return False
        self._names = names
        self.restore(self.state)
        return True

    def start(self, parameters: Mapping[str, str], defaults: Mapping[str, str]) -> None:
        """Apply the database's defaults and the parameters of a StartupMessage, to which RESET returns."""
        self.use(SearchPath(parameters.get("database", DATABASE), user=self.user))
        given = [(name, value) for name, value in parameters.items() if name not in _NOT_SETTINGS]
        # The client could not set these itself, and the number of a source's custom settings has no limit.
        trusted = {
            name: value
            for name, value in defaults.items()
            if name in (SLOW_LOG, "max_connections", "lc_collate", "lc_ctype", *LOCALES)
            or ("." in name and name not in _SETTINGS)
        }
        self.restore(State(*({**each, **trusted} for each in self.state)))
        self._set_defaults([(x, y) for x, y in defaults.items() if x not in trusted and x != IGNORED])
        self._ignored = defaults.get(IGNORED, "").split()
        for name, value in (*_options(parameters.get("options", "")), *given):
            self.set(name, value)
        self._initial, self.committed = self.state.session, self.state

    def _set_defaults(self, assignments: list[tuple[str, str]]) -> None:
        for name, value in assignments:
            if name.lower() == "timezone" and not zones.checked(value):
                # An error would refuse every login, including the one that corrects the default.
                message = f'time zone "{value:.100}" is not recognized; the session uses UTC'
                self._warn(PgError("01000", message, severity="WARNING"))
            else:
                self.set(name, value)

    def expose(self, name: str) -> None:
        """Keep the value of a setting in `SearchPath.exposed` from now on."""
        self._exposed = sorted({*self._exposed, name})
        self.restore(self.state)

    def restore(self, state: State) -> None:
        """Make `state` the current one."""
        self.state = state
        self.timeout_s, self._locking.timeout_s, self.max_lag_s = map(
            self.seconds, ("statement_timeout", "lock_timeout", MAX_LAG)
        )
        self.slow_s = inf if (slow_ms := milliseconds(self.get(SLOW_LOG))) is None else slow_ms / 1000
        self._store.reuse = self.get("crescando.reuse") == "on"
        self.zone = zones.setting_of(self.get("timezone"))
        role = int(state.current[_ROLE_OID] or state.current[_SESSION_OID])
        path = SearchPath(
            self.path.database,
            (),
            self._names[role],
            self.path.temporary,
            role,
            self.path.database_id,
            self.path.alias,
            self.get("datestyle").removeprefix("ISO, "),
            escapes_bytes="bytea_output" in state.current and state.current["bytea_output"] == "escape",
            ignored=tuple([name for name in self._ignored if not state.current.get(_SET_BY_CLIENT + name)])
            if self._ignored
            else (),
            exposed=tuple(zip(self._exposed, map(self.all().get, self._exposed), strict=True))
            if self._exposed
            else (),
        )
        self.path = path.with_setting(self.get("search_path"))
        self.clock = self.clock._replace(zone=self.zone, path=self.path)
        self.has_iso_intervals = self.get("intervalstyle") == "iso_8601"
        self.default_isolation = self.get("default_transaction_isolation")
        self.default_deferrable = self.get("default_transaction_deferrable")
        self.default_read_only = self.get("default_transaction_read_only") == "on"
        if self.on_change is not None:
            self.on_change()

    def use(self, path: SearchPath) -> None:
        """Change the database or the temporary schema, which no rollback undoes."""
        self.path = path
        self.restore(self.state)

    def fix_time(self, start_s: float) -> None:
        """Set the start of the transaction; with 0, each statement reads the actual time."""
        self.clock = Clock(start_s, self.zone, 0.0, self.path)

    def end_transaction(self, is_commit: bool) -> None:
        """Keep or undo the changes of the transaction."""
        if is_commit:
            self.committed = State(self.state.session, self.state.session)
        self.restore(self.committed)

    def get(self, name: str) -> str:
        """Return the current value."""
        value = self.state.current.get(name := name.lower(), _DEFAULTS.get(name, self._custom.get(name)))
        if value is None:
            raise _unrecognized(name)
        return value

    def seconds(self, name: str) -> float:
        """Return the current value of a duration."""
        return (milliseconds(self.get(name)) or 0) / 1000

    def all(self) -> dict[str, str]:
        """Return all current values."""
        values = {**_DEFAULTS, **self._custom, **self.state.current}
        del values[_ROLE_OID]
        values["session_authorization"] = self._names[int(values.pop(_SESSION_OID))]
        for name in self._ignored:
            values.pop(_SET_BY_CLIENT + name, None)
        return values

    def set(self, name: str, value: str | None, is_local: bool = False) -> None:
        """Change a setting; None resets it."""
        name, (session, current) = name.lower(), self.state
        changes = self._role_changes(name, value) if name in ROLE_SETTINGS else self._changes(name, value)
        self.restore(State(session if is_local else {**session, **changes}, {**current, **changes}))

    def _role_changes(self, name: str, value: str | None) -> dict[str, str]:
        """Authorize one of the `ROLE_SETTINGS`. Either ends an earlier SET ROLE."""
        changes, key = {"role": "none", _ROLE_OID: ""}, _ROLE_OID if name == "role" else _SESSION_OID
        if value is None:
            return changes | {name: self._initial[name], key: self._initial[key]}
        if name == "role" and value.lower() == "none":
            return changes
        own = self.session_role if name == "role" else self.login
        authorize = self.assume if name == "role" else self.authorize_session
        assert authorize is not None
        # A built-in login never changes its name, so it needs no catalog to remain itself.
        oid = 0 if not own and value == self._names[0] else authorize(value)
        self._names[oid] = value
        return changes | {name: value, key: str(oid)}

    def _changes(self, name: str, value: str | None) -> dict[str, str]:
        is_reset = value is None
        value = self._checked(
            name, self._initial.get(name, _DEFAULTS.get(name, "")) if value is None else value
        )
        if name not in _SETTINGS and name not in self._custom:
            if len(self._custom) >= CUSTOM_SETTINGS_MAX:
                raise PgError("54000", f"a session can have at most {CUSTOM_SETTINGS_MAX} custom settings")
            self._custom[name] = ""
        changes = {name: value}
        if name in self._ignored:
            changes[_SET_BY_CLIENT + name] = (
                self._initial.get(_SET_BY_CLIENT + name, "") if is_reset else "on"
            )
        return changes

    def reset_all(self) -> None:
        """Return every setting but `ROLE_SETTINGS` to its value at the start of the session."""
        kept = (
            {name: each[name] for name in (*ROLE_SETTINGS, _ROLE_OID, _SESSION_OID)} for each in self.state
        )
        self.restore(State(*({**self._initial, **each} for each in kept)))

    def checked_default(self, name: str, value: str) -> str:
        """Return the value for ALTER DATABASE SET, which every login must be able to apply."""
        if name in ROLE_SETTINGS:
            raise _refusal(_SETTINGS[name], value)
        return self._checked(name, value)

    def _checked(self, name: str, value: str) -> str:
        if len(value) > VALUE_LENGTH_MAX or len(name) > VALUE_LENGTH_MAX:
            raise PgError("54000", f"a setting can have at most {VALUE_LENGTH_MAX:,} characters")
        if (setting := _SETTINGS.get(name)) is None:
            if not _CUSTOM_NAME.fullmatch(name) or name.startswith("crescando."):
                raise _unrecognized(name)
            return value
        if name == SLOW_LOG and not self.is_superuser():
            raise PgError("42501", f'permission denied to set parameter "{name}"')
        checked = setting.check(value) if setting.check else None
        if name == "datestyle":  # A value without an order keeps the present one.
            checked = _date_style(value, self.path.date_order)
        if name in LOCALES and value != (current := self.get(name)):
            # Formats come from the database, so a session can only choose another name for them.
            checked = value if _has_plain_formats(name, value) and _has_plain_formats(name, current) else None
        if checked is None:
            raise _refusal(setting, value)
        if name == "default_transaction_read_only" and checked == "off" and self._is_read_only_login:
            return "on"  # Drivers reset this routinely; the reported value shows that it stays on.
        return checked


_NOT_SETTINGS = ("user", "database", "options")


def _refusal(setting: _Setting, value: str) -> PgError:
    if setting.name in ROLE_SETTINGS:
        return PgError("42501", f'permission denied to set {setting.name} "{value:.100}"')
    if setting.check is None:
        return PgError("55P02", f'parameter "{setting.name}" cannot be changed')
    if setting.supported:
        message = f'value "{value:.100}" is not supported for parameter "{setting.name}"'
        return PgError("0A000", message, hint=f"Use {setting.supported}.")
    return invalid_value(setting.name, value)


def invalid_value(name: str, value: str) -> PgError:
    """Return the error for a value that PostgreSQL refuses too."""
    return PgError("22023", f'invalid value for parameter "{name}": "{value:.100}"')


def _unrecognized(name: str) -> PgError:
    return PgError("42704", f'unrecognized configuration parameter "{name:.100}"')


def _options(options: str) -> list[tuple[str, str]]:
    """Parse ``-c name=value`` and ``--name=value``, where a backslash escapes a space."""
    words = iter(re.sub(r"\\(.)", r"\1", word) for word in re.findall(r"(?:\\.|\S)+", options))
    found = []
    for word in words:
        name, equals, value = (next(words, "") if word == "-c" else word[2:]).partition("=")
        if not (word.startswith(("-c", "--")) and equals):
            raise PgError("42601", f"invalid startup option: {word:.100}", hint="Write -c name=value.")
        found.append((name.replace("-", "_"), value))
    return found
