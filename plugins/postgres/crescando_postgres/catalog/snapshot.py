"""The rows of ``pg_catalog`` and the SQL definitions of objects, for one version of a store's schemas."""

from __future__ import annotations

import re
import zlib
from collections import defaultdict
from collections.abc import Mapping, Sequence

from crescando.constraints import Check, ForeignKey, Identity, Unique, quoted
from crescando.engine.functions.formatting import KEYWORDS, quote_ident
from crescando.schema import ColumnDef, TableSchema
from crescando.user_types import VALUE, Domain
from crescando_postgres.catalog import builtin, spelling
from crescando_postgres.catalog.builtin import NAMESPACES, OWNER, OWNER_OID, Type, name_list
from crescando_postgres.catalog.overloads import overload_rows
from crescando_postgres.catalog.relations import RELATIONS, Row
from crescando_postgres.types import field_of, table_oid

_HASHED_OIDS = 1 << 30
"""Objects without an id in the store get a hash of their name in the range from this to twice this."""

_PUBLIC = NAMESPACES["public"]

_ORDERED = re.compile(r"(?is)(.*?)(?: (ASC|DESC))?(?: NULLS (FIRST|LAST))?")
_ACTIONS = {"no action": "a", "restrict": "r", "cascade": "c", "set null": "n"}


class Snapshot:
    """Immutable once built.

    Attributes
    ----------
    rows : dict
        By relation name.
    relations : dict
        The ``pg_class`` rows by OID.
    oids : dict
        The OIDs of relations, by namespace and name.
    types, type_rows : dict
        The types and their ``pg_type`` rows by OID.
    definitions : dict
        The SQL of views, indexes and constraints by OID: in full, and in the form for display.
    index_keys : dict
        The SQL of each key of an index, by its OID.
    sequences : dict
        The ``pg_sequence`` rows by table OID and column name.
    """

    def __init__(self, schemas: Mapping[str, TableSchema]) -> None:
        self.schemas = schemas
        self.rows: dict[str, list[Row]] = defaultdict(list)
        self.relations: dict[int, Row] = {}
        self.oids: dict[tuple[int, str], int] = {}
        self.definitions: dict[int, tuple[str, str]] = {}
        self.index_keys: dict[int, list[str]] = {}
        self.sequences: dict[tuple[int, str], Row] = {}
        self.types: dict[int, Type] = {}
        self.type_rows: dict[int, Row] = {}
        self._taken: set[int] = set()
        self._unique_indexes: dict[tuple[str, frozenset[str]], int] = {}
        self._add_system()
        entries = sorted(schemas.values(), key=lambda x: x.id)  # A domain follows its base type.
        for entry in entries:
            if entry.defined_type:
                self._add_defined_type(entry)
        tables = [each.without_domain_rules() for each in entries if each.is_listed]
        # Tables go first, because an index can share a table's name here, and the table must win.
        for table in tables:
            self._add_table(table)
        for table in tables:
            self._add_columns(table)
            self._add_indexes(table)
        for table in tables:
            for each in table.constraints:
                if isinstance(each, ForeignKey):
                    self._add_foreign_key(table, each)
                elif isinstance(each, Check):
                    self._add_check(table, each)
        for row in self.rows["pg_constraint"]:
            if row["contype"] == "c" and row["conrelid"]:
                self.relations[row["conrelid"]]["relchecks"] += 1
        for table in tables:
            self._add_summary(table)

    def _add(self, relation: str, /, **values: object) -> Row:
        row = RELATIONS[relation].defaults | values
        self.rows[relation].append(row)
        return row

    def _oid(self, table: TableSchema, kind: str, name: object) -> int:
        oid = zlib.crc32(f"{table.id} {kind} {name}".encode()) % _HASHED_OIDS
        while oid in self._taken:
            oid = (oid + 1) % _HASHED_OIDS
        self._taken.add(oid)
        return _HASHED_OIDS + oid

    def _add_class(self, oid: int, name: str, kind: str, width: int, namespace: int = _PUBLIC) -> Row:
        self.oids.setdefault((namespace, name), oid)
        self.relations[oid] = self._add(
            "pg_class",
            oid=oid,
            relname=name,
            relnamespace=namespace,
            relowner=OWNER_OID,
            relam={"r": builtin.HEAP, "i": builtin.BTREE}.get(kind, 0),
            reltuples=0 if kind == "i" else -1,
            relpersistence="p",
            relkind=kind,
            relnatts=width,
            relispopulated=True,
            relreplident="d" if kind == "r" else "n",
        )
        return self.relations[oid]

    def _add_attribute(self, relation: int, number: int, name: str, oid: int, modifier: int = -1) -> Row:
        kind, own = self.types[oid], self.type_rows[oid]
        return self._add(
            "pg_attribute",
            attrelid=relation,
            attname=name,
            atttypid=oid,
            attstattarget=-1,
            attlen=kind.size,
            attnum=number,
            attndims=int(kind.is_array),
            attcacheoff=-1,
            atttypmod=modifier,
            attbyval=0 < kind.size <= 8,
            attalign=own["typalign"],
            attstorage=own["typstorage"],
            attislocal=True,
            attcollation=own["typcollation"],
        )

    def _add_system(self) -> None:
        system = NAMESPACES["pg_catalog"]
        for name, oid in NAMESPACES.items():
            self._add("pg_namespace", oid=oid, nspname=name, nspowner=OWNER_OID)
        self._add("pg_am", oid=builtin.HEAP, amname="heap", amtype="t")
        self._add("pg_am", oid=builtin.BTREE, amname="btree", amtype="i")
        self._add("pg_tablespace", oid=1663, spcname="pg_default", spcowner=OWNER_OID)
        database = self._add("pg_database", oid=builtin.DATABASE_OID, datname=builtin.DATABASE, encoding=6)
        database.update(datdba=OWNER_OID, datallowconn=True, datconnlimit=-1, dattablespace=1663)
        database.update(datlocprovider="c", datcollate="C", datctype="C")
        for oid, name, provider in ((100, "default", "d"), (950, "C", "c")):
            row = self._add("pg_collation", oid=oid, collname=name, collnamespace=system, collencoding=-1)
            row.update(collowner=OWNER_OID, collprovider=provider, collisdeterministic=True)
        for word in sorted(KEYWORDS):
            self._add("pg_get_keywords", word=word, catcode="R" if word in builtin.RESERVED else "C")
        for name, oid in builtin.PROCEDURES.items():
            self._add("pg_proc", oid=oid, proname=name, pronamespace=system, proowner=OWNER_OID, prokind="f")
        for kind in builtin.TYPES.values():
            self._add_type(kind, system)
        for relation, rows in overload_rows().items():
            self.rows[relation] += rows
        for each in RELATIONS.values():
            letter = "r" if each.oid < 10000 else "v"
            self._add_class(each.oid, each.name, letter, len(each.columns), NAMESPACES[each.namespace])
            for number, (name, type_name) in enumerate(each.columns.items(), 1):
                self._add_attribute(each.oid, number, name, builtin.TYPES[type_name].oid)

    def _add_type(self, kind: Type, namespace: int) -> Row:
        element = self.type_rows[kind.element] if kind.is_array else {}
        alignment = "d" if kind.name == "interval" else {1: "c", 2: "s", 8: "d", 16: "c"}.get(kind.size, "i")
        storage = "m" if kind.category in "NI" else "x"
        self.types[kind.oid] = kind
        self.type_rows[kind.oid] = self._add(
            "pg_type",
            oid=kind.oid,
            typname=kind.name,
            typnamespace=namespace,
            typowner=OWNER_OID,
            typlen=kind.size,
            typbyval=0 < kind.size <= 8,
            typtype="p" if kind.category in "PX" else kind.kind,
            typcategory=kind.category,
            typisdefined=True,
            typdelim=",",
            typelem=kind.element,
            typarray=kind.array,
            typalign="d" if element.get("typalign") == "d" else alignment,
            typstorage="p" if kind.size != -1 or (kind.element and not element) else storage,
            typtypmod=-1,
            typcollation=100 if kind.category == "S" else element.get("typcollation", 0),
            **{column: builtin.PROCEDURES[name] for column, name in builtin.io_functions(kind).items()},
        )
        return self.type_rows[kind.oid]

    def _add_defined_type(self, entry: TableSchema) -> None:
        own = entry.defined_type
        assert own is not None
        if isinstance(own, Domain):
            self._add_domain(entry, own)
        else:
            self._add_type(Type(own.name, own.oid, own.oid + 1, 4, "E", kind="e"), _PUBLIC)
            # Some clients order the labels by OID.
            oids = sorted(self._oid(entry, "label", each) for each in own.labels)
            for position, label in enumerate(own.labels, 1):
                row = self._add("pg_enum", oid=oids[position - 1], enumtypid=own.oid)
                row.update(enumsortorder=float(position), enumlabel=label)
        self._add_type(Type(f"_{own.name}", own.oid + 1, 0, -1, "A", own.oid), _PUBLIC)

    def _add_domain(self, entry: TableSchema, domain: Domain) -> None:
        field = field_of(column := entry.columns[0])
        base, default = self.types[field.oid], self._default(domain.default, column) or None
        row = self._add_type(
            Type(domain.name, domain.oid, domain.oid + 1, base.size, base.category, kind="d"), _PUBLIC
        )
        row.update(
            {x: self.type_rows[base.oid][x] for x in ("typoutput", "typsend", "typalign", "typcollation")}
        )
        row.update(typbasetype=base.oid, typtypmod=field.typmod, typndims=int(base.is_array))
        row.update(typnotnull=not domain.nullable, typdefault=default, typdefaultbin=default)
        for check in domain.checks:
            row = self._add_check(entry, check, keyword=VALUE)
            row.update(conrelid=0, contypid=domain.oid, conkey=None)

    def _default(self, sql: str, column: ColumnDef) -> str:
        name = builtin.format_type(field_of(column).oid, -1, self.types)
        return spelling.default(sql, column.type.value, name)

    def _add_table(self, table: TableSchema) -> None:
        row = self._add_class(table_oid(table), table.name, "v" if table.view else "r", len(table.columns))
        # psql looks for foreign keys only on tables that have triggers.
        has_keys = any(isinstance(each, ForeignKey) for each in table.constraints)
        row["relhastriggers"] = has_keys or bool(table.referenced_by)

    def _add_summary(self, table: TableSchema) -> None:
        row = self.relations[table_oid(table)]
        if table.view:
            sql = f" {spelling.expression(table.view)};"
            self.definitions[row["oid"]] = sql, sql
            self._add("pg_views", schemaname="public", viewname=table.name, viewowner=OWNER, definition=sql)
        else:
            summary = self._add("pg_tables", schemaname="public", tablename=table.name, tableowner=OWNER)
            summary.update(hasindexes=row["relhasindex"], hastriggers=row["relhastriggers"])

    def _add_columns(self, table: TableSchema) -> None:
        oid = table_oid(table)
        for number, column in enumerate(table.columns, 1):
            field = field_of(column)
            kind = (column.domain.oid, -1) if column.domain else (field.oid, field.typmod)
            row = self._add_attribute(oid, number, column.name, *kind)
            default = self._default(column.default, column)
            if column.identity:
                is_serial = "serial" in column.declared.lower()
                sequence = self._add_sequence(table, column, column.identity, number, is_serial)
                if is_serial:
                    default = "nextval('{}'::regclass)".format(quote_ident(sequence).replace("'", "''"))
                else:
                    row["attidentity"] = "a" if column.identity.is_always else "d"
            row.update(attnotnull=not (column.nullable or table.view), atthasdef=bool(default))
            if default:
                own = self._oid(table, "default", column.id)
                self._add("pg_attrdef", oid=own, adrelid=oid, adnum=number, adbin=default)

    def _add_sequence(
        self, table: TableSchema, column: ColumnDef, identity: Identity, number: int, is_serial: bool
    ) -> str:
        oid, name = self._oid(table, "sequence", column.id), f"{table.name}_{column.name}_seq"
        while (_PUBLIC, name) in self.oids:
            name += "1"
        field = field_of(column)
        bound = 1 << (8 * field.size - 1)
        low, high = (1, bound - 1) if identity.step > 0 else (-bound, -1)
        low, high = min(low, identity.start), max(high, identity.start)
        self._add_class(oid, name, "S", 0)
        row = self._add("pg_sequence", seqrelid=oid, seqtypid=field.oid, seqmin=low, seqmax=high, seqcache=1)
        row.update(seqstart=identity.start, seqincrement=identity.step)
        self.sequences[table_oid(table), column.name] = row
        row = self._add("pg_sequences", schemaname="public", sequencename=name, sequenceowner=OWNER)
        row.update(data_type=field.oid, min_value=low, max_value=high, cache_size=1)
        row.update(start_value=identity.start, increment_by=identity.step)
        classes = RELATIONS["pg_class"].oid
        row = self._add("pg_depend", classid=classes, objid=oid, deptype="a" if is_serial else "i")
        row.update(refclassid=classes, refobjid=table_oid(table), refobjsubid=number)
        return name

    def _add_indexes(self, table: TableSchema) -> None:
        keys = [("p", Unique(table.primary_key, table.key_name))] if table.primary_key else []
        keys += [("u", each) for each in table.constraints if isinstance(each, Unique)]
        for letter, key in keys:
            row = self._add_index(table, key.name, list(map(quoted, key.columns)), is_unique=True)
            row["indisprimary"] = letter == "p"
            self._unique_indexes.setdefault((table.name, frozenset(key.columns)), row["indexrelid"])
            if not key.is_index:
                sql = f"{'PRIMARY KEY' if letter == 'p' else 'UNIQUE'} {name_list(key.columns)}"
                self._add_constraint(table, key, letter, sql, sql)["conindid"] = row["indexrelid"]
        for index in table.indexes:
            self._add_index(table, index.name, index.elements, spelling.expression(index.where))

    def _add_index(
        self, table: TableSchema, name: str, elements: Sequence[str], where: str = "", is_unique: bool = False
    ) -> Row:
        oid, owner = self._oid(table, "index", name), table_oid(table)
        self._add_class(oid, name, "i", len(elements))
        self.relations[owner]["relhasindex"] = True
        numbers = {quote_ident(each): n for n, each in enumerate(table.column_names, 1)}
        keys, ordered, options, collations = [], [], [], []
        for position, element in enumerate(elements, 1):
            found = _ORDERED.fullmatch(spelling.expression(element))
            assert found
            key, is_descending = spelling.index_key(found[1]), (found[2] or "").upper() == "DESC"
            nulls_first = found[3].upper() == "FIRST" if found[3] else is_descending
            nulls = "" if nulls_first == is_descending else " NULLS FIRST" if nulls_first else " NULLS LAST"
            keys.append(key)
            ordered.append(key + " DESC" * is_descending + nulls)
            options.append(is_descending + 2 * nulls_first)
            if key in numbers:
                field = field_of(table.columns[numbers[key] - 1])
                attribute = self._add_attribute(oid, position, field.name, field.oid, field.typmod)
            else:
                attribute = self._add_attribute(oid, position, "expr", builtin.TYPES["unknown"].oid)
            collations.append(attribute["attcollation"])
        head = f"CREATE {'UNIQUE ' * is_unique}INDEX {quote_ident(name)} ON "
        body = f"{quote_ident(table.name)} USING btree ({', '.join(ordered)})"
        full = f"{head}public.{body}" + (where and f" WHERE ({where})")
        self.definitions[oid] = full, head + body + (where and f" WHERE {where}")
        self.index_keys[oid] = keys
        self._add("pg_indexes", schemaname="public", tablename=table.name, indexname=name, indexdef=full)
        return self._add(
            "pg_index",
            indexrelid=oid,
            indrelid=owner,
            indnatts=len(keys),
            indnkeyatts=len(keys),
            indisunique=is_unique,
            indimmediate=True,
            indisvalid=True,
            indisready=True,
            indislive=True,
            indkey=[numbers.get(key, 0) for key in keys],
            indcollation=collations,
            indclass=[0] * len(keys),
            indoption=options,
            indexprs=", ".join(key for key in keys if key not in numbers) or None,
            indpred=f"({where})" if where else None,
        )

    def _add_constraint(
        self, table: TableSchema, constraint: Unique | Check | ForeignKey, letter: str, full: str, pretty: str
    ) -> Row:
        oid = self._oid(table, "constraint", constraint.name)
        is_valid = isinstance(constraint, Unique) or constraint.is_valid
        suffix = " NOT ENFORCED" if not constraint.is_enforced else "" if is_valid else " NOT VALID"
        self.definitions[oid] = full + suffix, pretty + suffix
        return self._add(
            "pg_constraint",
            oid=oid,
            conname=constraint.name,
            connamespace=_PUBLIC,
            contype=letter,
            convalidated=is_valid and constraint.is_enforced,
            conenforced=constraint.is_enforced,
            conrelid=table_oid(table),
            confupdtype=" ",
            confdeltype=" ",
            confmatchtype=" ",
            conislocal=True,
            connoinherit=letter != "c",
            conkey=[table.column_names.index(name) + 1 for name in constraint.columns] or None,
        )

    def _add_check(self, table: TableSchema, check: Check, keyword: str = "") -> Row:
        sql = spelling.expression(check.expression, keyword)
        row = self._add_constraint(table, check, "c", f"CHECK (({sql}))", f"CHECK ({sql})")
        row["conbin"] = f"({sql})"
        return row

    def _add_foreign_key(self, table: TableSchema, key: ForeignKey) -> None:
        target = self.schemas.get(key.table)  # The store lets a key precede the table that it references.
        references = key.references or (target.primary_key if target else ())
        sql = f"FOREIGN KEY {name_list(key.columns)} REFERENCES {quote_ident(key.table)}"
        sql += name_list(references) if references else ""
        for event, action in (("UPDATE", key.on_update), ("DELETE", key.on_delete)):
            sql += "" if action == "no action" else f" ON {event} {action.upper()}"
        sql += " DEFERRABLE INITIALLY DEFERRED" * key.is_deferred
        row = self._add_constraint(table, key, "f", sql, sql)
        row.update(condeferrable=key.is_deferred, condeferred=key.is_deferred, confmatchtype="s")
        row.update(confupdtype=_ACTIONS[key.on_update], confdeltype=_ACTIONS[key.on_delete])
        if target and set(references) <= set(target.column_names):
            row["confrelid"] = table_oid(target)
            row["confkey"] = [target.column_names.index(name) + 1 for name in references]
            row["conindid"] = self._unique_indexes.get((key.table, frozenset(references)), 0)
