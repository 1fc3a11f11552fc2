"""The lines of EXPLAIN for the steps of a distributed join."""

from crescando.query.execute.joins.distributed.schedule import Schedule
from crescando.query.execute.joins.distributed.steps import Step
from crescando.query.execute.moves import size


def schedule_lines(schedule: Schedule) -> list[str]:
    """Describe each read with its estimates, in their order."""
    division, estimates = schedule.division, schedule.estimates
    steps = sorted(estimates, key=lambda each: (each is division.final, estimates[each].wave))
    whole = {division.schemas[x.table].name for x in division.root.walk() if x.number in division.whole}
    lines = [f"Copy whole and keep: {', '.join(sorted(whole))}"] if whole else []

    def numbers(some: list[Step]) -> str:
        return " and ".join(str(steps.index(each) + 1) for each in some)

    for number, step in enumerate(steps if steps[1:] else (), 1):
        verb = "Aggregate" if step.is_grouped else "Read"
        line = f"{number}. {verb if step in division.steps else 'Read the keys of'} "
        line += division.schemas[step.root.table].name
        if step.inputs:
            line += f", joined to the result of {numbers(step.inputs)}"
        if edges := estimates[step].edges:
            line += f", restricted to the keys of {numbers([each.source for each in edges])}"
        if step is not division.final:
            n_rows = estimates[step].n_rows
            line += f": about {n_rows:,.0f} rows, {size(n_rows * estimates[step].width)}"
        lines.append(line)
    return lines
