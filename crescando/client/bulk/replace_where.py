"""The predicate of a load that replaces some rows: its binding, and its evaluation on the client.

Such a load is an insert that fails on duplicate keys, and whose commit also executes a `Deletion`. The driver
binds the predicate once, so workers, replicas and every replay use the same values.
"""

from collections.abc import Mapping

import msgspec

from crescando.client.data.column_rows import ColumnRows
from crescando.common.dates import dt
from crescando.compute.columns.sort_keys import Mask
from crescando.compute.expressions.evaluate import matches
from crescando.compute.expressions.python_values import python_values
from crescando.compute.statement.load_steps import Deletion
from crescando.compute.statement.shape import Column, Kind, Shape
from crescando.engine.validate import columns_of
from crescando.errors import ConstraintError, PredicateError, StatementError
from crescando.expressions.binder.arguments import Where, predicate_of
from crescando.expressions.binder.template import Params, Template, bind_template
from crescando.expressions.draws import has_draws
from crescando.expressions.expression import Expr
from crescando.expressions.parameters import NOW, bindings, fill
from crescando.expressions.plugin_calls import called_plugin
from crescando.roles.protocol.requests import load_digest
from crescando.schema import TableSchema
from crescando.sql.constant import AssumedUtc

_SHOWN_MAX = 200


class TranslatedPredicate(str):
    """A predicate in the store's grammar that was written for another system, such as Spark.

    Attributes
    ----------
    written : str
        The original, which errors show.
    identity : str or None
        Determines the digest. None means the digest of `written` as the store's SQL, so that a job
        which was committed without a translation is still recognized.
    """

    written: str
    identity: str | None

    @staticmethod
    def of(sql: str, written: str, identity: str | None) -> TranslatedPredicate:
        predicate = TranslatedPredicate(sql)
        predicate.written, predicate.identity = written, identity
        return predicate


class ReplaceWhere(msgspec.Struct, frozen=True, array_like=True):
    """A predicate that is bound to a table.

    Attributes
    ----------
    encoded : bytes
        The `Deletion` of the rows that match it.
    columns : tuple of int
        The ids of its columns.
    shown : str
        Its description in errors.
    digest : bytes
        Identifies it in a job's fingerprint. It omits the current time, so that a rerun has the same digest.
    """

    encoded: bytes
    columns: tuple[int, ...]
    shown: str
    digest: bytes

    @property
    def deletion(self) -> Deletion:
        """The decoded delete."""
        try:
            return Deletion.decode(self.encoded)
        except ValueError as error:
            raise StatementError(f"{error}; pass the ticket on unmodified") from None

    def names(self, table: TableSchema) -> tuple[str, ...]:
        """Return the names of its columns."""
        return tuple(each.name for each in table.columns if each.id in self.columns)

    def matching(self, table: TableSchema, columns: Mapping[str, Column], n_rows: int) -> Mask:
        """Return the rows on which it is true. `columns` has at least its own, by name."""
        deletion = self.deletion
        assert deletion.shape.where is not None
        rows = ColumnRows({table.column(name).id: columns[name] for name in self.names(table)}, n_rows)
        is_true, error = matches(rows.evaluated(deletion.shape.where, deletion.parameters), n_rows)
        return is_true if error is None else is_true & (error == 0)

    def require_matching(self, table: TableSchema, columns: Mapping[str, Column], n_rows: int) -> None:
        """Raise `ConstraintError` unless it is true on all these rows."""
        if not n_rows or (is_inside := self.matching(table, columns, n_rows)).all():
            return
        at, names = int(is_inside.argmin()), self.names(table)
        values = tuple(python_values(columns[name].slice(at, at + 1))[0] for name in names)
        cause = f"does not match the predicate {self.shown}: filter such rows out, or widen the predicate"
        raise ConstraintError("check", table.name, "replace_where", names, values, cause)


def bind_replace_where(
    table: TableSchema, where: Where, params: Params, write: str, rule: str
) -> ReplaceWhere | None:
    """Validate these arguments of `Session.begin_load`, and bind the predicate if there is one."""
    if isinstance(where, TranslatedPredicate):
        return _bind_translated(table, where, write, rule)
    expression = predicate_of(where, 0, table.column_names)
    if expression is None:
        if len(params):
            raise StatementError("params applies only to replace_where; omit it")
        return None
    if write not in ("insert", "overwrite") or rule != "fail":
        given = f"write={write!r}" if rule == "fail" else f"rule={rule!r}"
        raise StatementError(f"replace_where does not apply to a load with {given}; omit one of them")
    _require_deterministic(table, expression)
    template = Template(Kind.DELETE, expression)
    values = bindings(template.keys(), params)
    plan = bind_template(template, table, values)
    assert plan.shape.where is not None
    # Unlike the plan's shape, this one stays valid when a column is added or renamed.
    shape = Shape(Kind.DELETE, table.id, table.version, plan.shape.where)
    timeless = fill(plan.slots, {**values, NOW.key: AssumedUtc.fromtimestamp(0, dt.UTC)})
    shown = where if isinstance(where, str) else repr(expression)
    if len(params):
        shown += f" with {params!r}"
    return ReplaceWhere(
        Deletion(shape, tuple(slot.stored for slot in plan.slots)).encode(),
        tuple(sorted(columns_of(plan.shape.where))),
        shown[:_SHOWN_MAX],
        load_digest(msgspec.msgpack.encode((plan.shape.where, timeless))),
    )


def _bind_translated(table: TableSchema, where: TranslatedPredicate, write: str, rule: str) -> ReplaceWhere:
    from crescando.expressions.parser import parse_expression

    bound = bind_replace_where(table, parse_expression(str(where)), (), write, rule)
    assert bound is not None
    if where.identity is None:
        original = bind_replace_where(table, parse_expression(where.written), (), write, rule)
        assert original is not None
        digest = original.digest
    else:
        digest = load_digest(where.identity.encode())
    return msgspec.structs.replace(bound, shown=where.written[:_SHOWN_MAX], digest=digest)


def _require_deterministic(table: TableSchema, expression: Expr) -> None:
    subject = f"replace_where of table {table.name!r}"
    if has_draws(expression):
        raise PredicateError(
            f"{subject} cannot use a random value; use only columns, constants and parameters",
            sqlstate="0A000",
        )
    if name := called_plugin([expression]):
        raise PredicateError(
            f"{subject} cannot call function plug-in {name!r}, since the log must replay without it; "
            "store its result in a column, and test that",
            sqlstate="0A000",
        )
