"""Force the paths of programs, and repeat the reads of statements in batches of a test's choice."""

from contextlib import contextmanager
from unittest.mock import patch

from msgspec.structs import replace

from crescando.compute.expressions.aggregate import finish_value
from crescando.compute.expressions.values import to_column
from crescando.compute.statement.operations import singles
from crescando.compute.statement.shape import JoinShape
from crescando.engine.base import Rows
from crescando.engine.parallel import SERIAL, SerialWorkers
from crescando.engine.scan import ScanEngine
from crescando.engine.scan.executors import Chooser
from crescando.engine.scan.program_reads import ProgramBatch
from crescando.engine.scan.programs import batches, division
from crescando.engine.scan.programs.execution import Execution
from crescando.engine.scan.programs.prepared import PreparedShape
from crescando.engine.scan.programs.routes import Router
from crescando.engine.scan.results import ResultBuilder
from tests.composition.direct_scans import through_the_log
from tests.indexing import index_at_once
from tests.sql.joins import outcome

METHODS = "in place", "scanned", "restricted"


def spy(owner, name):
    return patch.object(owner, name, autospec=True, side_effect=getattr(owner, name))


def routed(method):
    """Return a patch under which each join uses one of `METHODS` if it can, and is otherwise scanned."""
    assert method in METHODS
    route = Router.route

    def forced(router, root):
        found, keys = route(router, root), router._methods.index_keys if method == "in place" else {}
        states = router._states
        in_place = [
            x for x, key in keys.items() if index_at_once(states[x].table, key, states[x].indexes, 0, 1)
        ]
        restricted = router._methods.restricting if method == "restricted" else ()
        return found._replace(in_place=frozenset(in_place), restricted=frozenset(restricted))

    return patch.object(Router, "route", forced)


@contextmanager
def in_cycles():
    """Let no read of one table run as a program."""
    with through_the_log(), patch.object(Chooser, "can_be_programs", lambda *_: False):
        yield


@contextmanager
def dividing():
    """Divide every scan that can be divided, soon after its first zone."""
    with (
        patch.object(division, "PART_WORK_MIN", 1),
        patch.object(batches, "PART_WORK_MIN", 1),
        patch.object(batches, "_TRIAL_WORK", 1),
    ):
        yield


@contextmanager
def formed_teams():
    """Yield a list that receives the execution of each team."""
    formed, for_team = [], Execution.for_team
    with patch.object(Execution, "for_team", lambda *x: formed.append(for_team(*x)) or formed[-1]):
        yield formed


class BackwardWorkers(SerialWorkers):
    """Three workers in one thread. The last task runs first, so no result can rely on their order."""

    width = 3

    def run(self, tasks):
        return super().run(tasks[::-1])[::-1]


def rows_of(page):
    if isinstance(page, Rows):
        columns = page.columns
    else:
        columns = *page.keys, *(to_column(finish_value(x, int(page.offsets[-1]))) for x in page.states)
    return list(zip(*(each.to_list() for each in columns), strict=True))


def answers_of(results):
    """Return the rows or the error message of each read, by its number, in the order of delivery."""
    found = {}
    for result in results:
        found |= {each.number: each.text for each in result.failed}
        for page in (*result.rows, *result.partials):
            rows = rows_of(page)
            for number, start, stop in zip(page.number, page.offsets, page.offsets[1:], strict=False):
                found.setdefault(int(number), []).extend(rows[start:stop])
    return found


class Recorded:
    """The first read of each of some statements, numbered from 0. The store must stay idle."""

    def __init__(self, store, statements):
        self.reads = []
        for number, sql in enumerate(statements):
            with through_the_log(), spy(ScanEngine, "_execute") as execute:
                outcome(store.sql_nowait(sql).result)
            reads = [each for call in execute.call_args_list for each in singles(call.args[1])]
            if "JOIN" in sql or "(SELECT" in sql:  # The planner may also count rows.
                reads = [each for each in reads if isinstance(each.shape, JoinShape)]
            assert reads, sql
            self.reads.append(replace(reads[0], number=number))
            self.engine = execute.call_args.args[0]

    def batch(self, reads=None, workers=SERIAL):
        """Return a batch of programs that has not started."""
        batch = ProgramBatch(workers, self.engine._run_cycles, bool)
        for each in reads or self.reads:
            self.engine._begin_program(each, batch, ResultBuilder([each.sender]))
        return batch

    def answers(self, reads=None, workers=SERIAL, cancelled=None):
        return answers_of(self.batch(reads, workers).run(cancelled, 0))

    def in_teams(self, **options):
        """Return the answers, and the size of each team that has a result."""
        self.engine._forget_programs()  # The work of earlier executions may prevent a team.
        with formed_teams() as formed, patch.object(PreparedShape, "is_refreshed_by", lambda *_: False):
            answers = self.answers(**options)
        return answers, [len(each.results) for each in formed if each.results is not None]

    def alone(self):
        return {each.number: self.answers([each])[each.number] for each in self.reads}
