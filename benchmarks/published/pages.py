"""Write figures into the passages of a page. ``passages.toml`` describes their notation."""

import math
import re
import tomllib
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import Any

_FIELD = re.compile(r"\{(\w+)\.([\w.]+)\}")
_NUMBER = r"(\d+(?:[.,]\d+)*)"


def read_passages() -> dict[str, list[str]]:
    """Return the passages of each page, by its path in the repository."""
    pages = tomllib.loads(Path(__file__).with_name("passages.toml").read_text(encoding="utf-8"))
    return {page: [line for line in lines.splitlines() if line] for page, lines in pages.items()}


def formatted(figure: float) -> str:
    """Return a count exactly, and a measurement with two significant digits, since runs differ by more."""
    if isinstance(figure, int) or not figure:
        return f"{figure:,.0f}"
    rounded = float(f"{figure:.2g}")
    return f"{rounded:,.{max(0, 1 - math.floor(math.log10(rounded)))}f}"


def locate(page: str, passage: str) -> dict[tuple[int, int], tuple[str, str]]:
    """Return the run and the figure that belong in each span of a page."""
    literals = _FIELD.split(passage)[::3]
    pattern = _NUMBER.join(".*?".join(map(re.escape, each.split("…"))) for each in literals)
    matches = list(re.finditer(pattern, page))
    if len(matches) != 1:
        raise ValueError(f"the page has {passage!r} {len(matches)} times; adapt it in passages.toml")
    return {matches[0].span(group): field for group, field in enumerate(_FIELD.findall(passage), 1)}


def updated(page: str, passages: Sequence[str], results: Mapping[str, Any]) -> str:
    """Return a page with the figures of the results in its passages."""
    spans = {span: field for each in passages for span, field in locate(page, each).items()}
    for (start, end), (run, figure) in sorted(spans.items(), reverse=True):
        page = page[:start] + formatted(results[run]["figures"][figure]) + page[end:]
    return page
