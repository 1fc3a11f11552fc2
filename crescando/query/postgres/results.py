"""Gives the store's results the column names and the padding of PostgreSQL's, and their frame types."""

from typing import TYPE_CHECKING, Any

from msgspec.structs import replace

from crescando.client.data.answer import Answer
from crescando.client.execution.outcome import WriteResult
from crescando.common.lazy import lazy_import
from crescando.compute.columns.string_heap import StringArray
from crescando.compute.statement.shape import Column
from crescando.roles.protocol.result_block import EmptyRowBlock, ResultPage
from crescando.sql.postgres.statements import Translated

if TYPE_CHECKING:
    from crescando.client.execution.answer_stream import AnswerStream
else:
    lazy_import(globals(), "crescando.client.execution.answer_stream", "AnswerStream")


def presented(result: Any, translated: Translated) -> Any:
    """Return the result of a translated statement with its columns and warnings."""
    if isinstance(result, WriteResult) and result.returned is not None:
        return replace(result, returned=presented(result.returned, translated))
    if isinstance(result, AnswerStream):
        return result.mapped(lambda page: presented(page, translated))
    if not isinstance(result, Answer):
        return result
    if translated.warnings:
        result = replace(result, warnings=(*result.warnings, *translated.warnings))
    if translated.frame_types or translated.output_oids:
        result = replace(result, _frame_types=translated.frame_types, _oids=translated.output_oids)
    if not translated.outputs and translated.kind == "query":  # The store has returned a filler column.
        return replace(result, _page=ResultPage((), EmptyRowBlock(len(result)), 0, len(result)))
    if translated.names == result.names and not translated.is_padded:
        return result
    columns = tuple(map(_padded, result._columns, [each.padded_width for each in translated.outputs]))
    return replace(result, _page=ResultPage.of((), translated.names, columns))


def _padded(column: Column, width: int) -> Column:
    if not width:
        return column
    return replace(column, dictionary=StringArray.of([each.ljust(width) for each in column.strings]))
