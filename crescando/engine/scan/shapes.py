"""The one cache of an engine's plans: an entry per shape, with what each executor has prepared for it."""

from collections import OrderedDict
from collections.abc import Mapping
from contextlib import suppress
from functools import cached_property
from typing import TYPE_CHECKING

from msgspec.structs import replace

from crescando.common.heavy_entries import HEAVY_ENTRIES, shape_bytes
from crescando.common.lazy import lazy_import
from crescando.compute.statement.shape import Apply, JoinShape, Kind, Shape, Term
from crescando.engine.scan.programs.reuse.kept import KeptResults
from crescando.errors import StatementError
from crescando.schema import TableSchema

if TYPE_CHECKING:
    from crescando.compute.expressions import string_cost
    from crescando.compute.statement.partition import carries_positions
    from crescando.compute.statement.row_keys import with_row_key
    from crescando.engine import validate
    from crescando.engine.join_plan import JoinPlan
    from crescando.engine.plan import ShapePlan, make_plan
    from crescando.engine.scan.fast_paths.key_statements import KeyStatement
    from crescando.engine.scan.fast_paths.row_inserts import RowInsert
    from crescando.engine.scan.lookups.conditions import Conditions
    from crescando.engine.scan.lookups.search import Lookup
    from crescando.engine.scan.programs.prepared import PreparedShape
    from crescando.engine.scan.programs.states import TableStates
    from crescando.engine.storage.table import ScanTable
else:
    lazy_import(globals(), "crescando.compute.expressions", "string_cost")
    lazy_import(globals(), "crescando.compute.statement.partition", "carries_positions")
    lazy_import(globals(), "crescando.compute.statement.row_keys", "with_row_key")
    lazy_import(globals(), "crescando.engine", "validate")
    lazy_import(globals(), "crescando.engine.join_plan", "JoinPlan")
    lazy_import(globals(), "crescando.engine.plan", "ShapePlan", "make_plan")
    lazy_import(globals(), "crescando.engine.scan.fast_paths.key_statements", "KeyStatement")
    lazy_import(globals(), "crescando.engine.scan.fast_paths.row_inserts", "RowInsert")
    lazy_import(globals(), "crescando.engine.scan.lookups.conditions", "Conditions")
    lazy_import(globals(), "crescando.engine.scan.lookups.search", "Lookup")
    lazy_import(globals(), "crescando.engine.scan.programs.prepared", "PreparedShape")

SHAPES_MAX = 2_048
"""A limit on memory: beyond so many shapes, the oldest is evicted."""

type Tables = Mapping[int, ScanTable]

Versions = tuple[tuple[int, int | None], ...]
"""The id and the schema version of each table of a shape; None for a table that does not exist."""


class KnownShape:
    """A shape with its plan, or with the error that rejects it."""

    def __init__(self, plan: ShapePlan | JoinPlan | Exception, versions: Versions, kept: KeptResults) -> None:
        self.plan, self.versions, self._kept = plan, versions, kept
        self.is_evicted = False
        self.prepared: PreparedShape | None = None
        self.n_unindexed = 0
        """How often it has listed keys of a table that had no key index."""
        self.key_statement: KeyStatement | RowInsert | None = None
        self.key_schema: TableSchema | None = None
        """The schema for which `key_statement` has been prepared."""

    def prepare(self, tables: Tables, copies: TableStates | None = None) -> PreparedShape:
        """Return what the programs of a valid read share. `copies` has those that a join needs."""
        if self.prepared is None:
            assert not isinstance(self.plan, Exception)
            copied = {key: each.table for key, each in (copies or {}).items()}
            self.prepared = PreparedShape(self.plan, {**tables, **copied}, self._kept)
        return self.prepared

    @cached_property
    def lookup(self) -> Lookup | None:
        """That of its cycles, if indexes can serve a statement on one table."""
        assert isinstance(self.plan, ShapePlan)
        conditions = Conditions.of(self.plan, is_ordered=False)
        return Lookup(conditions) if conditions.leads and not self.plan.fixes_key else None

    @cached_property
    def lengthens_strings(self) -> bool:
        """Whether a read of one table calls a function whose result can be far longer than its arguments."""
        return bool(string_cost.calls(self._computed_terms(), string_cost.GROWING))

    @cached_property
    def computed_columns(self) -> set[int]:
        """The columns that a read of one table passes to functions or operators."""
        return {column for each in self._computed_terms() for column in validate.columns_of(each)}

    def _computed_terms(self) -> list[Term]:
        plan = self.plan
        assert isinstance(plan, ShapePlan)
        outputs = [each for each in validate.terms_of(plan.shape) if each is not plan.shape.where]
        return [each for each in (*plan.residual, *outputs) if isinstance(each, Apply)]


class Shapes:
    """Finds entries by the identity of a shape, and then by its encoding. A race plans a shape twice."""

    def __init__(self) -> None:
        self._entries: OrderedDict[tuple[bytes, Versions], KnownShape] = OrderedDict()
        self._by_id: OrderedDict[int, tuple[Shape, KnownShape]] = OrderedDict()
        """Holding a shape prevents its id from being reused."""
        self.kept = KeptResults()
        """The partial results of the programs."""

    @property
    def n_bytes(self) -> int:
        """The approximate memory of the programs."""
        return sum([found.n_bytes for each in list(self._entries.values()) if (found := each.prepared)])

    def find(self, shape: Shape, tables: Tables) -> KnownShape:
        """Return the entry of a shape for the schemas of some tables. A single table must be among them."""
        found = self._by_id.get(id(shape))
        if found is None or found[1].is_evicted:
            return self._find_equal(shape, tables)
        for table, version in found[1].versions:
            if version != (tables[table].schema.version if table in tables else None):
                return self._find_equal(shape, tables)
        return found[1]

    def key_statement(self, shape: Shape, table: ScanTable) -> KeyStatement | RowInsert | None:
        """Return the statement that finds the rows of a shape by their keys, or None if it needs a scan."""
        found = self._by_id.get(id(shape))
        if found is not None and found[1].key_schema is table.schema:
            return found[1].key_statement
        if isinstance(shape, JoinShape):
            return None
        known = self.find(shape, {shape.table: table})
        if known.key_schema is not table.schema:
            known.key_statement = _by_key(known.plan, table) if isinstance(known.plan, ShapePlan) else None
            known.key_schema = table.schema
        return known.key_statement

    def forget_programs(self) -> None:
        """Drop the programs and their results, which depend on more than the versions of the schemas."""
        self.kept.clear()
        for each in list(self._entries.values()):
            each.prepared = None

    def forget_programs_of(self, table: int) -> bool:
        """Drop those that read a table, and return whether any others remain."""
        self.kept.forget(table)
        entries = [each for each in list(self._entries.values()) if each.prepared]
        for each in entries:
            if table in dict(each.versions):
                each.prepared = None
        return any(each.prepared for each in entries)

    def evict_table(self, table: int) -> None:
        """Evict the shapes that use a dropped table. Reader threads may add or evict entries meanwhile."""
        for encoded, versions in list(self._entries):
            if table in dict(versions) and (known := self._entries.pop((encoded, versions), None)):
                known.is_evicted, known.prepared = True, None
        self._forget_evicted()

    def pop(self, key: tuple[bytes, Versions], default: None) -> None:
        """Evict one entry, in any thread; see `heavy_entries`."""
        if known := self._entries.pop(key, default):
            known.is_evicted, known.prepared = True, None
            self._forget_evicted()

    def _forget_evicted(self) -> None:
        for shape, known in list(self._by_id.values()):
            if known.is_evicted:
                self._by_id.pop(id(shape), None)

    def _find_equal(self, shape: Shape, tables: Tables) -> KnownShape:
        if isinstance(shape, JoinShape):
            encoded, used = replace(shape, floats=False).encode(), shape.checked_tables
        else:
            encoded, used = shape.encode(), (shape.table,)
        schemas = {table: tables[table].schema for table in used if table in tables}
        versions = tuple([(table, schemas[table].version if table in schemas else None) for table in used])
        if (known := self._entries.get((encoded, versions))) is None:
            if len(self._entries) >= SHAPES_MAX:
                with suppress(KeyError):  # A concurrent `evict_table` can empty the cache.
                    _, oldest = self._entries.popitem(last=False)
                    oldest.is_evicted, oldest.prepared = True, None
            planned = KnownShape(_planned(shape, schemas), versions, self.kept)
            known = self._entries.setdefault((encoded, versions), planned)
            HEAVY_ENTRIES.add(self, (encoded, versions), shape_bytes(encoded))
        if len(self._by_id) >= SHAPES_MAX:
            with suppress(KeyError):
                self._by_id.popitem(last=False)
        self._by_id[id(shape)] = shape, known
        return known


def _planned(shape: Shape, schemas: Mapping[int, TableSchema]) -> ShapePlan | JoinPlan | Exception:
    try:
        if isinstance(shape, JoinShape):
            for table, version in shape.assumed:
                if table not in schemas or schemas[table].version != version:
                    raise validate.StaleShape(f"table {table} has been altered or dropped")
            return JoinPlan(shape, schemas)
        schema = schemas[shape.table]
        return make_plan(shape, with_row_key(schema) if shape.kind is Kind.READ else schema)
    except (validate.StaleShape, StatementError) as fault:
        return fault.with_traceback(None)  # Its frames would retain the batch.


def _by_key(plan: ShapePlan, table: ScanTable) -> KeyStatement | RowInsert | None:
    schema = table.schema
    # A partitioner plug-in can store one key at several positions.
    if carries_positions(schema) and schema.primary_key:
        return None
    if any(schema.column(name).type.is_float for name in schema.key_columns):
        return None
    return RowInsert.of(table, plan.shape) if plan.is_insert else KeyStatement.of(table, plan)
