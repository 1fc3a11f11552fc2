"""Remove repeated headers from CSV and sheet rows, and report totals rows."""

import re

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from crescando.errors import FileError
from crescando.files.base import SPACES, TOTAL, Cells, Findings, Mask, RowBatch, as_numpy, shown
from crescando.files.layout import FileLayout

FOOTER_ROWS = 10


def filtered(batch: RowBatch, kept: Mask) -> RowBatch:
    """Return the kept rows of a batch, and drop unused dictionary entries."""
    columns = {}
    for name, cells in batch.columns.items():
        codes = cells.codes[kept]
        used = np.bincount(codes, minlength=len(cells.values)) > 0
        columns[name] = Cells(cells.values.filter(used), cells.quoted[used], (np.cumsum(used) - 1)[codes])
    return RowBatch(columns, batch.lines[kept])


def without_headers(batch: RowBatch, layout: FileLayout, findings: Findings) -> RowBatch:
    """Remove the rows that repeat the header, as in concatenated files."""
    # A byte order mark in the middle of a file also keeps the first field's quotes from being recognized.
    ignored = SPACES + '\ufeff"'
    header = pc.utf8_lower(pc.utf8_trim(pa.array(layout.header, pa.string()), ignored))
    named = [(x, cells) for x, cells in zip(header, batch.columns.values(), strict=False) if x.as_py()]
    has_names, is_same = np.ones((2, len(batch.lines)), np.bool_)
    for name, cells in named:
        values = pc.utf8_lower(pc.utf8_trim(cells.values, ignored))
        has_names &= as_numpy(pc.and_(pc.is_in(values, header), pc.not_equal(values, "")))[cells.codes]
        if not has_names.any():
            return batch
        is_same &= as_numpy(pc.equal(values, name))[cells.codes]
    if not named:
        return batch
    for row in np.flatnonzero(has_names & ~is_same)[:100]:
        if len({cells.values[int(cells.codes[row])].as_py() for _, cells in named}) == len(named):
            problem = "repeats the column names in another order and was loaded; load the parts separately"
            findings.warnings.setdefault("reordered", f"{findings.unit} {batch.lines[row]} {problem}")
    if not is_same.any():
        return batch
    # A single value is too little evidence to drop a row.
    is_dropped = len(named) > 1
    action = "such rows were skipped (--raw loads them)" if is_dropped else "it was loaded as a value"
    line = batch.lines[is_same.argmax()]
    findings.warnings.setdefault("repeated", f"{findings.unit} {line} repeats the header; {action}")
    return filtered(batch, ~is_same) if is_dropped else batch


def check_totals(batch: RowBatch, trusts_quotes: bool, findings: Findings) -> None:
    """Raise `FileError` if the last row looks like a total, and warn about one shortly before it.

    With `trusts_quotes`, a quoted label may be data, so it only causes the warning.
    """
    for index in range(-min(FOOTER_ROWS, len(batch.lines)), 0):
        row = [
            (name, cells.values[int(cells.codes[index])].as_py().strip(), cells)
            for name, cells in batch.columns.items()
        ]
        (name, label, cells), *others = [each for each in row if each[1]] or row
        if not re.fullmatch(TOTAL, label) or not any(re.search(r"\d", value) for _, value, _ in others):
            continue
        line, problem = int(batch.lines[index]), f"{shown(label)} looks like a totals row"
        if index == -1 and not (trusts_quotes and cells.quoted[cells.codes[index]]):
            fix = "specify --skip-footer 1 to omit it, or --skip-footer 0 to load it"
            raise FileError(f"{problem}; {fix}", line, name)
        findings.warnings["total"] = f"{findings.unit} {line}: {problem} and was loaded; see --skip-footer"
