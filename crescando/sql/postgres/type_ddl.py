"""Binds the statements on enums and domains; `crescando.query.ddl.user_types` executes them."""

from itertools import count

from msgspec.structs import replace

from crescando.catalog.constraints import Check
from crescando.catalog.names import local_name_of
from crescando.catalog.user_types import LABEL_BYTES_MAX, LABELS_MAX, TYPE_ENTRY, VALUE, Domain, EnumType
from crescando.errors import PostgresError
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.sql.postgres.elements import bind_element, bound_default
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.statement_binder import StatementBinder
from crescando.sql.postgres.types import SPELLINGS, type_of
from crescando.sql.postgres.values import Value
from crescando.sql.tree import Node


def bind_type_definition(node: Node, binder: StatementBinder) -> None:
    """Set the value of a statement: the column of the type's new entry, or the entries to drop."""
    (verb, kind), name = node.key.split(), node.name
    if verb == "drop":
        names = [x.name for x in node.expressions if _find(x.name, binder) or not node.args["may_be_missing"]]
        node.value = [_entry(each, kind, binder).name for each in names]
        return
    if verb == "alter":
        column = _entry(name, kind, binder).columns[0]
    elif kind == "type":
        column = ColumnDef(VALUE, DataType.STRING, enum=EnumType(0, _unused(name, binder), ()))
    elif node.args["to"].value.domain:
        raise unsupported("a domain over a domain", "Use its base type, and repeat its constraints.")
    else:
        column = replace(node.args["to"].value, name=VALUE, domain=Domain(0, _unused(name, binder)))
    binder.scope.add(name, [Value.of(type_of(column), VALUE)])
    for action in node.args.pop("expressions"):
        if column.domain:
            column = replace(column, domain=_changed_domain(column.domain, column, action, binder))
        elif column.enum:
            column = replace(column, enum=_changed_enum(column.enum, action, binder))
    node.value = column
    binder.inputs.originals = [(own and VALUE, sql, x) for own, sql, x in binder.inputs.originals]


def _find(name: str, binder: StatementBinder) -> TableSchema | None:
    return binder.used.setdefault(TYPE_ENTRY + name, binder.schemas.get(TYPE_ENTRY + name))


def _entry(name: str, kind: str, binder: StatementBinder) -> TableSchema:
    entry = _find(name, binder)
    if entry is None and name not in binder.schemas:
        raise PostgresError("42704", f'type "{name}" does not exist')
    if entry is None or (kind == "domain" and not entry.columns[0].domain):
        raise PostgresError("42809", f'"{name}" is not {"a domain" if kind == "domain" else "an enum"}')
    return entry


def require_no_type(name: str, binder: StatementBinder) -> None:
    """Raise if a name is that of a type. As in PostgreSQL, tables and types share a namespace."""
    if _find(name, binder):
        raise PostgresError("42710", f'type "{name}" already exists')


def _unused(name: str, binder: StatementBinder) -> str:
    require_no_type(name, binder)
    if binder.used.setdefault(name, binder.schemas.get(name)):
        raise PostgresError("42710", f'type "{name}" already exists', hint="A table or view has this name.")
    if SPELLINGS.get(name) == name:
        raise unsupported(f'a type with the name of the built-in type "{name}"', "Choose another name.")
    return name


def _changed_enum(enum: EnumType, action: Node, binder: StatementBinder) -> EnumType:
    if action.key in ("rename", "ignored"):
        return enum if action.key == "ignored" else replace(enum, name=_unused(action.text("to"), binder))
    labels = action.value if action.key == "labels" else _changed_labels(enum, action)
    if len(labels) > LABELS_MAX:
        message = f'enum "{enum.name}" has more than {LABELS_MAX:,} labels'
        raise PostgresError("54000", message, hint="Use a foreign key to a table of the values.")
    if len(set(labels)) < len(labels):
        raise PostgresError("23505", f'enum "{enum.name}" has a label twice')
    for each in labels:
        if len(each.encode()) > LABEL_BYTES_MAX:
            hint = f"Shorten it to {LABEL_BYTES_MAX} bytes."
            raise PostgresError("42602", f'invalid enum label "{each:.200}"', hint=hint)
    return replace(enum, labels=labels)


def _changed_labels(enum: EnumType, action: Node) -> tuple[str, ...]:
    labels, place = enum.labels, action.args["place"]
    new, existing = action.value[::-1] if place == "to" else action.value
    if new in labels and (place != "to" or existing in labels):
        if action.args["may_exist"]:
            return labels
        raise PostgresError("42710", f'enum label "{new}" already exists')
    if place and existing not in labels:
        raise PostgresError("22023", f'"{existing:.200}" is not an existing enum label')
    at = labels.index(existing) if place else len(labels)
    return (*labels[: at + (place == "after")], new, *labels[at + (place != "before") :])


def _changed_domain(domain: Domain, column: ColumnDef, action: Node, binder: StatementBinder) -> Domain:
    match action.key:
        case "ignored":
            return domain
        case "rename":
            return replace(domain, name=_unused(action.text("to"), binder))
        case "set default" | "drop default":
            sql = (
                bound_default(action.this, type_of(column), domain.name, binder).value if action.this else ""
            )
            return replace(domain, default="" if sql == "NULL" else sql)
        case "set not null" | "drop not null":
            return replace(domain, nullable=action.key == "drop not null")
        case "add value" | "rename value":
            raise PostgresError("42809", f"{domain.name} is not an enum")
    checks, name = {each.name: each for each in domain.checks}, action.text("name")
    if (new := name if action.key == "check" else action.text("to")) in checks:
        raise PostgresError("42710", f'constraint "{new}" for domain "{domain.name}" already exists')
    if action.key == "check":
        bind_element(action, domain.name, binder)
        stem = local_name_of(domain.name, binder.schemas)
        name = name or next(x for n in count() if (x := f"{stem}_check{n or ''}") not in checks)
        checks[name] = Check(action.this.value, name, is_valid=action.args["is_valid"])
    elif name not in checks:
        if not action.args["may_be_missing"]:
            raise PostgresError("42704", f'constraint "{name}" of domain "{domain.name}" does not exist')
    elif action.key == "drop constraint":
        del checks[name]
    else:
        checks[name] = replace(checks[name], name=new) if new else replace(checks[name], is_valid=True)
    return replace(domain, checks=tuple(sorted(checks.values(), key=lambda each: each.name)))
