"""Recognize the documented differences from PostgreSQL in a step of a large schedule.

Each function stands for one row of "Differences from PostgreSQL" in docs/reference/writes.md, or for one item
of the list for table locks to which that section refers. It accepts only the outcomes that the row predicts,
and only if the statements that would cause them have run on the same keys.
"""

from typing import NamedTuple

from postgres_large_statements import CHILD_FORMS, DDL_FORMS, Effect

from crescando.client.transactions import write_paths

WAITS = None, "55P03", "40P01"
"""The outcomes of a statement that has met a lock."""


class Difference(NamedTuple):
    """A statement with different outcomes, of which None means that it still waits."""

    run: object
    ours: object
    theirs: object
    step: object
    transactions: list

    @property
    def statement(self):
        return self.run.statement

    @property
    def transaction(self):
        return self.run.transaction

    @property
    def has_waited(self):
        return self.run.first_step < self.step.number

    @property
    def only_ours_waits(self):
        return self.ours in WAITS and self.theirs not in WAITS

    @property
    def only_theirs_waits(self):
        return self.theirs in WAITS and self.ours not in WAITS

    def others(self, since):
        """Return the other transactions that have been open in or after a step."""
        others = [each for each in self.transactions if each is not self.transaction]
        return [each for each in others if each.last_step is None or each.last_step >= since]

    def open_statements(self):
        return [statement for each in self.others(self.step.number) for statement in each.statements]

    def committed_statements(self, since):
        return [
            statement for each in self.others(since) if each.has_committed for statement in each.statements
        ]


def _overlap(ours, theirs, effect):
    """Return whether one of `theirs` has an effect on the keys of one of `ours`."""
    return any(other.effect & effect and each.overlaps(other) for each in ours for other in theirs)


def _may_fork(statement):
    return statement.effect & Effect.WRITES and statement.size > write_paths.LARGE_ROWS


def waits_for_a_fork(difference):
    """A statement stages over 262,144 rows beside another transaction's fork."""
    statement = difference.statement
    is_huge = statement.effect & Effect.WRITES and statement.size > write_paths.BUSY_ROWS
    return is_huge and difference.only_ours_waits and any(map(_may_fork, difference.open_statements()))


def finds_new_rows(difference):
    """A MERGE or a large write has waited for a row."""
    statement = difference.statement
    reads_again = _may_fork(statement) or statement.form.startswith("merge")
    if not (difference.has_waited and reads_again) or difference.ours in WAITS:
        return False
    committed = difference.committed_statements(difference.run.first_step)
    return _overlap([statement], committed, Effect.INSERTS | Effect.MOVES)


def notices_a_change_later(difference):
    """Above READ COMMITTED, a statement meets a row that has changed since the snapshot."""
    transaction = difference.transaction
    if not transaction.is_strict or difference.theirs not in ("40001", "23505", "23503"):
        return False
    committed = difference.committed_statements(transaction.first_step)
    return _overlap([difference.statement], committed, Effect.WRITES)


def waits_for_a_selection(difference):
    """A write meets the rows that a staged statement above READ COMMITTED has selected, or could add some."""
    statement, others = difference.statement, difference.others(difference.step.number)
    statements = difference.transaction.statements if statement == "COMMIT" else [statement]
    may_select = any(each.effect & (Effect.INSERTS | Effect.DELETES | Effect.MOVES) for each in statements)
    staged = [x for each in others if each.is_strict for x in each.statements if _may_fork(x)]
    is_affected = may_select or _overlap(statements, staged, Effect.WRITES)
    return difference.only_ours_waits and bool(staged) and is_affected


def frees_a_removed_key(difference):
    """A large transaction has inserted a key, and has removed it again."""
    if not (difference.only_theirs_waits and difference.statement.effect & (Effect.INSERTS | Effect.MOVES)):
        return False
    for other in difference.others(difference.step.number):
        near = [each for each in other.statements if each.overlaps(difference.statement)]
        for at, each in enumerate(near):
            removes = _may_fork(each) and each.effect & (Effect.DELETES | Effect.MOVES)
            if removes and _overlap([each], near[:at], Effect.INSERTS | Effect.MOVES):
                return True
    return False


def ddl_waits_for_a_fork(difference):
    """A transaction with DDL commits writes to a table that another has forked."""
    has_ddl = any(each.form in DDL_FORMS for each in difference.transaction.statements)
    is_forked = any(map(_may_fork, difference.open_statements()))
    return difference.statement == "COMMIT" and difference.only_ours_waits and has_ddl and is_forked


def meets_a_waiting_statement(difference):
    """A statement waits in the middle of its rows."""
    others = [each for each in difference.step.runs.values() if each is not difference.run]
    rivals = [each for each in others if each.statement.overlaps(difference.statement)]
    if difference.has_waited and difference.statement.size > 1:
        return bool(rivals)
    return any(each.first_step < difference.step.number and each.statement.size > 1 for each in rivals)


def prevents_write_skew(difference):
    """REPEATABLE READ is SERIALIZABLE, so a transaction fails if a row that it has read has changed."""
    transaction = difference.transaction
    if not transaction.is_strict or difference.ours != "40001":
        return False
    return _overlap(
        transaction.statements, difference.committed_statements(transaction.first_step), Effect.WRITES
    )


def stays_aborted(difference):
    """ROLLBACK TO after a conflict or a deadlock."""
    return bool({"40001", "40P01"} & set(difference.transaction.errors)) and difference.ours in (
        "40001",
        "40P01",
        "25P02",
    )


def repeats_a_unique_value(difference):
    """An insert repeats a unique value whose row is being updated."""
    is_insert = difference.statement.effect & Effect.INSERTS
    if not (is_insert and difference.ours == "23505" and difference.theirs in WAITS):
        return False
    return _overlap([difference.statement], difference.open_statements(), Effect.UPDATES | Effect.MOVES)


def waits_before_a_violation(difference):
    """A write violates a constraint."""
    if not (difference.only_ours_waits and difference.theirs in ("23503", "23505")):
        return False
    return _overlap([difference.statement], difference.open_statements(), Effect.WRITES | Effect.LOCKS)


def locks_only_new_references(difference):
    """A transaction updates a referencing row twice."""
    if not (difference.only_theirs_waits or difference.statement.form == "skip locked"):
        return False
    for transaction in [difference.transaction, *difference.others(difference.step.number)]:
        updates = [each for each in transaction.statements if each.form in ("update child", "adopt child")]
        near = [each for each in updates if each.overlaps(difference.statement)]
        if any(_overlap([each], near[:at], Effect.UPDATES) for at, each in enumerate(near)):
            return True
    return False


def queries_hold_no_table_lock(difference):
    """DDL waits only for transactions that have written or locked rows, and never blocks queries."""
    if not difference.only_theirs_waits:
        return False
    others = [x.effect for x in difference.open_statements() if x.effect and x.form not in CHILD_FORMS]
    if difference.statement.effect == Effect.READS:
        return Effect.ALTERS in others
    return difference.statement.effect == Effect.ALTERS and set(others) == {Effect.READS}


def ddl_conflicts_with_row_locks(difference):
    """DDL conflicts with row locks, also those for a foreign key, with SHARE locks and with other DDL."""

    def locks(statement):
        return statement.effect == Effect.LOCKS or statement.form in CHILD_FORMS

    if not difference.only_ours_waits:
        return False
    if difference.statement.effect == Effect.ALTERS:
        return any(locks(each) or each.effect == Effect.ALTERS for each in difference.open_statements())
    own = difference.transaction.statements if difference.statement == "COMMIT" else [difference.statement]
    return any(map(locks, own)) and any(each.effect == Effect.ALTERS for each in difference.open_statements())


EXCUSES = [
    waits_for_a_fork,
    ddl_waits_for_a_fork,
    waits_for_a_selection,
    frees_a_removed_key,
    finds_new_rows,
    notices_a_change_later,
    meets_a_waiting_statement,
    prevents_write_skew,
    stays_aborted,
    repeats_a_unique_value,
    waits_before_a_violation,
    locks_only_new_references,
    queries_hold_no_table_lock,
    ddl_conflicts_with_row_locks,
]


def excuse(step, transactions):
    """Return the name of the documented difference that explains a step, if any.

    One explained statement suffices, since its locks or its failure decide the outcomes of the others.
    """
    for session, run in step.runs.items():
        difference = Difference(run, step.ours.get(session), step.theirs.get(session), step, transactions)
        if difference.ours != difference.theirs:
            for is_explained in EXCUSES:
                if is_explained(difference):
                    return is_explained.__name__
    return None
