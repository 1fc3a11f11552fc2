"""An UPDATE or DELETE that storage evaluates on each row, as one request."""

from __future__ import annotations

from functools import partial
from typing import Any

from crescando.errors import (
    TypeMismatchError,
)
from crescando.expressions.binder.template import Params, Template
from crescando.protocol.requests import Request
from crescando.query.execute.plans import (
    PlanContext,
    access_paths,
)
from crescando.query.execute.running import StatementRun
from crescando.query.logical.writes import Change, Write
from crescando.query.writes.base import WritePlan
from crescando.query.writes.terms import RequestTerms


class UpdateOrDelete(WritePlan):
    """An UPDATE or DELETE."""

    def prepare(self, context: PlanContext, write: Write, terms: RequestTerms) -> None:
        """See `WritePlan.prepare`."""
        assert isinstance(write, Change)
        self.prepare_request(context, write, terms)
        self._kind, assignments = write.kind, terms.assignments(write.assignments)
        template = partial(Template, self._kind, terms.condition(write.condition), returning=self.returning)
        self._binding = self.bound(template(assignments=tuple(assignments.items())))
        self._is_direct = set(self._binding.keys) == set(self.keys)
        self._coercing = template(assignments=self.coercing(assignments))

    def request(self, params: Any) -> Request:
        """Return the write's request."""
        try:
            return self._binding.request(params if self._is_direct else self.values(params))
        except TypeMismatchError:
            if not self._stored:
                raise
        return self.bound(self._coercing).request(self.with_coerced(params))

    def explain(self, run: StatementRun, params: Params) -> list[str]:
        """Describe the write."""
        below = super().explain(run, params) or access_paths(run, self.request(params))
        return [f"{self._kind.value.capitalize()} {self.schema.name} (native, shared scan)", *below]
