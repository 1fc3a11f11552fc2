"""The lines of EXPLAIN for a cut query."""

from crescando.errors import counted
from crescando.expressions.expression import Expr
from crescando.query.cut.fragments import Fragment
from crescando.query.cut.parts import Parts
from crescando.query.cut.reading import Reading
from crescando.query.cut.restrictions import KeyFilter, KeyForm
from crescando.query.execute.joins.binding import JoinTemplate
from crescando.query.execute.joins.plan import join_lines
from crescando.query.execute.plans import ParamValues, indented, measured
from crescando.query.execute.running import StatementRun
from crescando.query.logical import walk


def described(
    run: StatementRun, parts: Parts, values: ParamValues, reading: Reading | None, *, interprets: bool
) -> list[str]:
    """Describe the fragments, the stages and the remainder, with the figures of a `reading`."""
    queries = dict.fromkeys([*parts.remainder.inputs, *parts.fragments, *parts.stages])
    names, lines = {query: f"t{number}" for number, query in enumerate(queries)}, []
    for query, name in names.items():
        if query in parts.fragments:
            first, *details = _fragment_lines(run, parts.fragments[query], values)
        else:
            inputs = ", ".join(names[each] for each in parts.stages[query].inputs)
            first, details = f"Compute from {inputs or 'constants'} in the client", []
        figures = f": {measured(reading.answers[query], reading.seconds[query])}" if reading else ""
        keys = [
            _filter_line(each, names[each.source], reading) for each in parts.filters if each.target is query
        ]
        lines += [f"{name}: {first}{figures}", *indented(keys), *details]
    if interprets:
        lines.append("executor: the interpreter, with DuckDB as its fallback")
    lines.append(f"query: {parts.remainder.programs.get(values).sql}")
    executor, fragments = "Interpreter" if interprets else "DuckDB", counted(len(parts.fragments), "fragment")
    return [f"{executor} over {fragments} at one log position", *indented(lines)]


def _fragment_lines(run: StatementRun, fragment: Fragment, values: ParamValues) -> list[str]:
    if isinstance(fragment.read, JoinTemplate):
        return join_lines(run, fragment.read, ParamValues(values))
    return fragment.read.explain(run, ParamValues(values))


def _filter_line(key_filter: KeyFilter, source: str, reading: Reading | None) -> str:
    test = key_filter.test
    probe, key = (_shown(each) for each in (test.probe, test.keys.term))
    line = f"keys: {probe} {test.op} {key} of {source}"
    if reading is None:
        return line
    for each in reading.restrictions[key_filter.target]:
        if each.filter is key_filter:
            return (
                f"{line} ({counted(len(each.keys), 'key') if each.form is KeyForm.LIST else 'their bounds'})"
            )
    return f"{line} (not used)"


def _shown(term: Expr) -> str:
    names = ", ".join(sorted(each.name for each in walk.fields([term])))
    return names if walk.as_field(term) else f"f({names})"
