"""The ZIP container of a workbook (ECMA-376 Part 2, Open Packaging Conventions).

A *part* is a member of the archive. Its name is arbitrary and ignores case, so parts are found through
*relationships*: ``_rels/.rels`` leads to the main part, such as ``xl/workbook.xml``, and
``xl/_rels/workbook.xml.rels`` from there to the sheets, strings and styles.
"""

import posixpath
from collections.abc import Iterator
from typing import IO, NamedTuple
from urllib.parse import unquote
from xml.etree.ElementTree import Element, iterparse
from zipfile import ZipFile


class Relationship(NamedTuple):
    """A link to a part. `kind` is the last segment of its type, which all versions of the format share."""

    kind: str
    part: str


class Package:
    """An open package. Parts are named by their normalized paths."""

    def __init__(self, file: IO[bytes]) -> None:
        self._archive = ZipFile(file)
        self._members = {_normalized(name): name for name in self._archive.namelist()}

    def open(self, part: str) -> IO[bytes]:
        """Return the content of a part."""
        return self._archive.open(self._members[part])

    def workbook(self) -> str | None:
        """Return the main part, if the package is a workbook in XML."""
        part = self.find("", "officeDocument", ".main+xml", "xl/workbook.xml")
        is_workbook = part and not part.endswith(".bin") and self._root_tag(part).endswith("workbook")
        return part if is_workbook else None

    def relationships(self, source: str) -> dict[str, Relationship]:
        """Return the links from a part, or from the package for ``""``, to existing parts, by id."""
        folder, name = posixpath.split(source)
        found = {}
        for each in self.elements(posixpath.join(folder, "_rels", f"{name}.rels"), "Relationship"):
            part = _normalized(each.get("Target", ""), folder)
            if part in self._members:
                found[each.get("Id", "")] = Relationship(each.get("Type", "").rpartition("/")[2], part)
        return found

    def find(self, source: str, kind: str, content_type: str, usual: str) -> str | None:
        """Return the part that `source` links to as `kind`.

        Some writers omit the link. The part then has a type that ends in `content_type`, or the `usual` name.
        """
        parts = [each.part for each in self.relationships(source).values() if each.kind == kind]
        for each in self.elements("[content_types].xml", "Override"):
            if each.get("ContentType", "").endswith(content_type):
                parts.append(_normalized(each.get("PartName", "")))
        return next((part for part in (*parts, _normalized(usual)) if part in self._members), None)

    def namespace(self, part: str) -> str:
        """Return the prefix of a part's tags, which differs between the strict and the transitional form."""
        return "".join(self._root_tag(part).rpartition("}")[:2])

    def elements(self, part: str | None, name: str) -> Iterator[Element]:
        """Yield the elements of one name, each valid until the next. A missing part has none."""
        if part is None or part not in self._members:
            return
        tag = self.namespace(part) + name
        with self.open(part) as stream:
            for _, element in iterparse(stream):
                if element.tag == tag:
                    yield element
                    element.clear()

    def _root_tag(self, part: str) -> str:
        with self.open(part) as stream:
            return str(next(iterparse(stream, ["start"]))[1].tag)


def _normalized(name: str, folder: str = "") -> str:
    """Return the path of a part from the root. Some Windows programs write backslashes."""
    path = posixpath.join("/", folder, unquote(name).replace("\\", "/"))
    return posixpath.normpath(path).lstrip("/").lower()
