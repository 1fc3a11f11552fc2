"""What the catalog shows of a followed table or view as its source has it, without enforcing anything."""

from collections.abc import Mapping

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from crescando import TableSchema
from crescando.catalog.constraints import Unique
from crescando.catalog.names import EXTENDED_KEY, SOURCE_DESCRIPTION
from crescando.catalog.sources import generated_view


class Description(Struct, frozen=True, omit_defaults=True):
    """The value of the option `SOURCE_DESCRIPTION`.

    Attributes
    ----------
    required : tuple of str
        The columns that are NOT NULL, besides those of the stored key.
    comments : dict
        By column name; that of the relation itself has an empty one.
    primary_key : str
        The recorded constraint that is the source's primary key, if the stored key is another index.
    generated : dict
        The expression of each column that its `generated_view` adds.
    is_partitioned : bool
        Whether it has no rows of its own on the source, so that ``ONLY`` must select none.
    """

    required: tuple[str, ...] = ()
    comments: dict[str, str] = {}
    primary_key: str = ""
    generated: dict[str, str] = {}
    is_partitioned: bool = False

    @staticmethod
    def of(stored: TableSchema) -> Description:
        """Return the description that a catalog entry has."""
        return msgspec.json.decode(dict(stored.options).get(SOURCE_DESCRIPTION, "{}"), type=Description)

    def encode(self) -> str:
        """Return it as JSON."""
        return msgspec.json.encode(self).decode()


PARTITIONED = Description(is_partitioned=True).encode()
"""The description with which a partitioned table arrives, since no answer may precede that fact."""


def as_described(stored: TableSchema, catalog: Mapping[str, TableSchema]) -> TableSchema:
    """Return a definition for display. A local comment takes precedence over the source's."""
    if SOURCE_DESCRIPTION not in dict(stored.options):
        return stored
    description, columns = Description.of(stored), list(stored.columns)
    view = generated_view(catalog, stored)
    for each in view.columns if view else ():
        if each.name in description.generated and each.name not in stored.column_names:
            columns.append(replace(each, id=columns[-1].id + 1, generated=description.generated[each.name]))
    comments = {("column" * bool(name), name): text for name, text in description.comments.items()}
    comments |= {(kind, name): text for kind, name, text in stored.comments}
    shown = replace(
        stored,
        columns=tuple(replace(x, nullable=False) if x.name in description.required else x for x in columns),
        originals=(*stored.originals, *((name, sql, sql) for name, sql in description.generated.items())),
        comments=tuple((kind, name, text) for (kind, name), text in comments.items()),
    )
    primary = next((each for each in stored.constraints if each.name == description.primary_key), None)
    if primary is None:
        return shown
    identity = [Unique(stored.unique_key, stored.key_name, False)] if stored.unique_key else []
    return replace(
        shown,
        primary_key=primary.columns,
        global_key=(),
        primary_key_name=primary.name,
        constraints=(*identity, *(each for each in stored.constraints if each is not primary)),
        options=tuple(each for each in stored.options if each[0] != EXTENDED_KEY),
    )
