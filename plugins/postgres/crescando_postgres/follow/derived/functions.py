"""Record the source's functions in the catalog, and find what the views that call them depend on.

A view stores the bodies of its functions, so it is replaced when one of them changes. PostgreSQL records no
dependencies for a body that is a string; they are found by its names.
"""

import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from typing import NamedTuple

from msgspec.structs import replace

from crescando import Session, TableSchema
from crescando.catalog.source_functions import SourceFunction
from crescando.catalog.source_objects import SourceObjects
from crescando.common.logs import get_logger
from crescando.errors import PostgresError
from crescando.sql.clock import Clock
from crescando.sql.postgres.source_bodies import OmittedFunctionError, parse_body, parse_default
from crescando.sql.postgres.source_citext import citext_schemas
from crescando.sql.postgres.statement_binder import StatementBinder
from crescando.sql.printer import quoted as literal
from crescando.sql.reader_values import UnexposedSettingError, settings_read
from crescando.sql.search_path import DEFAULT_SETTING, Name, SearchPath
from crescando.sql.tree import Node
from crescando_postgres.catalog import CATALOG
from crescando_postgres.follow.connection.driver import Link
from crescando_postgres.follow.definitions.procedures import Procedures
from crescando_postgres.follow.definitions.relations import Relation
from crescando_postgres.follow.schema.records import digest
from crescando_postgres.follow.status import Omission
from crescando_postgres.mirror import Mirror

_log = get_logger(__name__)

_CUSTOM_SETTING = re.compile(r"current_setting\s*\(\s*'([\w$]+(?:\.[\w$]+)+)'", re.IGNORECASE)


class _Names(NamedTuple):
    """What a function mentions: relations, and the functions of its body and defaults, as written."""

    relations: tuple[Name, ...]
    functions: tuple[str, ...]
    in_defaults: tuple[str, ...]


class _Trial(NamedTuple):
    """Why a function cannot be called, if it cannot, as long as the `used` entries stay as they are."""

    problem: str
    used: Mapping[str, TableSchema | None]


class Functions:
    """The functions of one mirror.

    Attributes
    ----------
    reads : dict
        For each view that calls functions, the relations that those read. All are given by OID.
    """

    def __init__(self, store: Session, mirror: Mirror, link: Link) -> None:
        self._store, self._mirror, self._procedures = store, mirror, Procedures(link)
        self._link = link
        self._functions: list[SourceFunction] = []
        self.objects = SourceObjects()
        self._by_name: dict[str, list[SourceFunction]] = {}
        self._trials: dict[tuple[SourceFunction, str], _Trial] = {}
        """By function and search path."""
        self.reads: dict[int, set[int]] = {}

    @property
    def search_path(self) -> str:
        """The path for the bodies that views call. On the source, that of each reader applies."""
        return self._mirror.settings.get("search_path", DEFAULT_SETTING)

    def update(
        self,
        relations: Mapping[int, Relation],
        objects: SourceObjects,
        differences: Mapping[int, Sequence[str]],
    ) -> dict[int, Relation]:
        """Store the definitions. Return the relations, with the functions of each view as a part of it."""
        procedures = self._procedures.read(differences)
        if (current := [each.function for each in procedures]) != self._functions or objects != self.objects:
            self._functions, self.objects, self._trials = current, objects, {}
        self.record()
        # Earlier releases ignored the schema of citext, so this part also replaces the views that they bound.
        citext = citext_schemas(objects.parameter_domains)
        context = digest(self.search_path, replace(objects, schemas=()).encode(), *citext)
        self._by_name = {}
        called: dict[int, list[str]] = {}
        for function, views in procedures:
            qualified = f"{function.schema}.{function.name}"
            self._by_name.setdefault(function.name, []).append(function)
            self._by_name.setdefault(qualified, []).append(function)
            for oid in views:
                called.setdefault(oid, []).append(qualified)
        result, self.reads, with_settings = dict(relations), {}, []
        oids = {(each.schema, each.name): oid for oid, each in relations.items()}
        for oid, names in called.items():
            if (view := relations.get(oid)) and view.kind == "v":
                functions, self.reads[oid] = self._dependencies(names, oids)
                version = f"{view.version} {digest(functions, context)}"
                needs = tuple(sorted({*view.needs, *self.reads[oid]}))
                result[oid] = replace(view, version=version, needs=needs)
                if any(each.settings for each in functions):
                    with_settings.append(result[oid])
        # Under a SET clause, a view stores the current schema, and differences for the views below it.
        return result | {
            view.oid: replace(view, version=digest(_versions_within(view, result), objects.schemas))
            for view in with_settings
        }

    def record(self) -> None:
        """Store the functions and objects, with the custom settings that are read but unset.

        Without privileges on the server's files, the follower can only ask for a setting by its name.
        """
        names = {x.lower() for each in self._functions for x in _CUSTOM_SETTING.findall(each.query)}
        views = (each.view for each in self._store.schemas().values() if each.view)
        names |= {x.name for view in views for x in settings_read(view) if "." in x.name}
        query = f"""
            SELECT name FROM unnest(ARRAY[{", ".join(map(literal, sorted(names)))}]) name
            WHERE current_setting(name, true) IS NULL"""
        unset = tuple(name for [name] in self._link.run(query)) if names else ()
        self._mirror.entries.set_definitions(self._functions, replace(self.objects, unset_settings=unset))

    def _dependencies(
        self, names: Iterable[str], oids: Mapping[tuple[str, str], int]
    ) -> tuple[list[SourceFunction], set[int]]:
        """Return all overloads that some calls can reach, and the relations that they read."""
        pending = [(each, self.search_path) for name in names for each in self._by_name[name]]
        seen, reads = dict.fromkeys(pending), set[int]()
        while pending:
            function, outer = pending.pop()
            path = outer if function.search_path is None else function.search_path
            own = SearchPath().with_setting(path)
            schemas, mentioned = [each.schema for each in own.listed()], _names_in(function)
            for name in mentioned.relations:
                keys = [(each, name.local) for each in ([name.schema] if name.schema else schemas)]
                reads.update([oids[each] for each in keys if each in oids][:1])
            callees = [(each, path) for name in mentioned.functions for each in self._by_name.get(name, ())]
            callees += [(x, outer) for name in mentioned.in_defaults for x in self._by_name.get(name, ())]
            pending += [each for each in callees if each not in seen]
            seen |= dict.fromkeys(callees)
        return [function for function, _ in seen], reads

    def are_called_by(self, query: str) -> bool:
        """Return whether a query, whose names are qualified, calls one of the functions."""
        names = _names_in(SourceFunction("", "", query=query)).functions
        return any("." in each and each in self._by_name for each in names)

    def omissions(self) -> list[Omission]:
        """Return the functions that cannot be called, given the tables and views that have arrived."""
        catalog, path, found = self._store.schemas(), self.search_path, []
        clock = Clock(path=SearchPath().with_setting(path))
        for function in (each for each in self._functions if not each.is_built_in):
            trial = self._trials.get((function, path))
            if trial is None or any(catalog.get(name) != entry for name, entry in trial.used.items()):
                trial = self._trials[function, path] = clock.run(_tried, function, catalog)
            if trial.problem:
                found.append(Omission("function", str(function), trial.problem))
        return found


def _versions_within(view: Relation, relations: Mapping[int, Relation]) -> list[str]:
    """Return the versions of a view and of those that it reads, at any depth."""
    versions, pending = dict[int, str](), [view.oid]
    while pending:
        found = relations.get(pending.pop())
        if found and found.kind == "v" and found.oid not in versions:
            versions[found.oid] = found.version
            pending += found.needs
    return list(versions.values())


def _tried(function: SourceFunction, catalog: Mapping[str, TableSchema]) -> _Trial:
    binder, problem = StatementBinder("", catalog, (), 0, CATALOG), ""
    binder.collation = next(filter(None, (each.collation for each in catalog.values())), "")
    try:
        binder.check_function(function)
    except UnexposedSettingError:
        pass  # It reads a view that needs the caller's settings.
    except OmittedFunctionError as error:
        problem = error.reason if error.function == function else f"it needs {error.function}: {error.reason}"
    except PostgresError as error:
        problem = f"the store cannot run its query: {error}"
    except RecursionError:
        problem = "its query is nested too deeply"
    except Exception as error:  # noqa: BLE001  No function may stop the follower.
        _log.exception("cannot check the function %s", function)
        problem = f"internal error: {type(error).__name__}; see the log"
    return _Trial(problem, binder.used)


@lru_cache(maxsize=4096)
def _names_in(function: SourceFunction) -> _Names:
    nodes, defaults = list[Node](), list[Node]()
    with suppress(PostgresError, RecursionError):  # A call reports it.
        nodes += parse_body(function).tree.walk()
        for parameter in (each for each in function.parameters if each.default):
            defaults += parse_default(parameter.default).tree.walk()
    return _Names(
        tuple(Name.of(each) for each in nodes if each.key == "table" and each.this.key == "identifier"),
        tuple(dict.fromkeys(each.this for each in nodes if each.key == "function")),
        tuple(dict.fromkeys(each.this for each in defaults if each.key == "function")),
    )
