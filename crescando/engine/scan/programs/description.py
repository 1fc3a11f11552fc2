"""Describe the program of a read for EXPLAIN. The program is compiled if necessary, but not run."""

from collections.abc import Iterator
from functools import partial
from typing import NamedTuple

from crescando.compute.kernels import program_format as ops
from crescando.compute.statement.relations import split_id
from crescando.engine.join_plan import columns_in
from crescando.engine.scan.lookups.conditions import Conditions
from crescando.engine.scan.match.explain import index_steps, output_steps, render
from crescando.engine.scan.programs.binding import Binding
from crescando.engine.scan.programs.compiler import Outline
from crescando.engine.scan.programs.disassembler import disassemble, instructions
from crescando.engine.scan.programs.facts import OutdatedError, UnsupportedError
from crescando.engine.scan.programs.prepared import PreparedShape
from crescando.engine.scan.programs.program import ScanStage
from crescando.engine.scan.programs.scans import Subject

_ATTEMPTS_MAX = 32
"""Each failed compilation corrects one assumption, such as that a constant is not NULL."""

_LINES_MAX = 2_000
"""Keeps the reply small, however large the program is."""

_EVALUATIONS = {ops.LOOKUP: "look up in a memo", ops.CALL: "call the general evaluator"}


class ProgramDescription(NamedTuple):
    """See `Explained.program` and `Explained.listing`."""

    steps: tuple[str, ...]
    listing: tuple[str, ...] = ()


def describe(prepared: PreparedShape, binding: Binding) -> ProgramDescription:
    """Describe the program that an execution would begin with, or raise the error that would decline it."""
    if prepared.needs_only_zones:
        return ProgramDescription(("read the row counts and the bounds of the zones, without a scan",))
    for _ in range(_ATTEMPTS_MAX if prepared.is_supported else 0):
        try:
            return _Describer(prepared.outline, binding).describe(prepared.program(binding).stages)
        except OutdatedError:
            prepared.programs = []
        finally:
            binding.products = {}
    raise UnsupportedError


class _Describer:
    def __init__(self, outline: Outline, binding: Binding) -> None:
        self._outline, self._binding = outline, binding
        self._schemas = {
            number: binding.states[each.key].table.schema for number, each in outline.filters.items()
        }

    def describe(self, stages: list[ScanStage]) -> ProgramDescription:
        steps, listing = list[str](), list[str]()
        for number, stage in enumerate(stages, 1):
            steps += dict.fromkeys(self._steps(stage))
            listing.append(f"scan {number}, of {self._source(stage)}:")
            listing += disassemble(stage.code, partial(self._subject, stage))
        output = self._outline.output
        terms = [
            *output.group_by,
            *(x.term for x in output.aggregates),
            *(x.term for x in output.projections),
        ]
        steps += output_steps(output, {each: self._column(stages[-1], each) for each in columns_in(terms)})
        return ProgramDescription(_truncated(steps), _truncated(listing))

    def _steps(self, stage: ScanStage) -> Iterator[str]:
        if stage.is_stored:
            own = self._outline.filters[stage.relation]
            n_rows = self._binding.states[own.key].n_rows
            n_selected = min(own.estimate(self._binding)[0], n_rows)
            yield from self._index_steps(stage)
            yield f"scan {self._source(stage)}: the selected zones have {n_selected:,} of {n_rows:,} rows"
            for step, terms in (("test stored columns", own.tested), ("filter", own.residual)):
                if terms:
                    yield f"{step}: {' and '.join(self._subject(stage, (each,)) for each in terms)}"
        else:
            yield f"scan {self._source(stage)}"
        for position, words in instructions(stage.code):
            if words[ops.OPERATION] in _EVALUATIONS and position in stage.code.subjects:
                subject = self._subject(stage, stage.code.subjects[position])
                yield f"{_EVALUATIONS[words[ops.OPERATION]]}: {subject}"

    def _index_steps(self, stage: ScanStage) -> Iterator[str]:
        own, binding = self._outline.filters[stage.relation], self._binding
        table = binding.states[own.key].table
        leads = Conditions.of(own.plan, is_ordered=not binding.is_join).leads if own.plan else []
        leads += [Conditions(table.schema, (), keys=each).leads[0] for each in stage.joined_columns]
        return index_steps(table, leads, binding.parameters)

    def _source(self, stage: ScanStage) -> str:
        return self._schemas[stage.relation].name if stage.is_stored else "the result of an earlier scan"

    def _subject(self, stage: ScanStage, subject: Subject) -> str:
        if isinstance(subject, str):
            return subject
        names = {each: self._column(stage, each) for each in columns_in(subject)}
        return ", ".join(render(each, names) for each in subject)

    def _column(self, stage: ScanStage, column_id: int) -> str:
        relation, column = split_id(column_id)
        schema = self._schemas.get(stage.relation if relation < 0 else relation)
        if schema is None:
            return f"subquery.column{column}"
        name = next((each.name for each in schema.columns if each.id == column), "?")
        return f"{schema.name}.{name}" if self._binding.is_join else name


def _truncated(lines: list[str]) -> tuple[str, ...]:
    if len(lines) <= _LINES_MAX:
        return tuple(lines)
    return *lines[:_LINES_MAX], f"… and {len(lines) - _LINES_MAX:,} more lines"
