"""A server moves its code into huge pages where the system allows it."""

import sys
import threading
from types import ModuleType
from unittest.mock import Mock

import pytest

from crescando.composition.runtime import huge_pages
from crescando.composition.runtime.huge_pages import PAGE_BYTES, are_allowed, follow_imports


@pytest.mark.parametrize(
    ("mode", "n_bytes", "expected"),
    [
        ("always [madvise] never", PAGE_BYTES, True),
        ("[always] madvise never", PAGE_BYTES, True),
        ("always madvise [never]", PAGE_BYTES, False),
        ("[always] madvise never", 512 << 20, False),
    ],
)
def test_the_settings_of_the_system_decide(tmp_path, mode, n_bytes, expected):
    (tmp_path / "enabled").write_text(f"{mode}\n")
    (tmp_path / "hpage_pmd_size").write_text(f"{n_bytes}\n")

    assert are_allowed(tmp_path) is expected


def has_thread() -> bool:
    return "crescando-pages" in [each.name for each in threading.enumerate()]


def test_a_system_without_huge_pages_starts_no_thread(tmp_path, monkeypatch):
    monkeypatch.setattr(huge_pages, "SETTINGS", tmp_path)

    with huge_pages.code_in_huge_pages():
        assert not has_thread()


def test_the_thread_ends_with_the_block(monkeypatch):
    monkeypatch.setattr(huge_pages, "are_allowed", lambda _: True)
    monkeypatch.setattr(huge_pages, "CHECK_S", 3600.0)

    with huge_pages.code_in_huge_pages():
        assert has_thread()

    assert not has_thread()


def test_pages_are_collapsed_again_only_after_an_import(monkeypatch):
    early, late = ModuleType("early"), ModuleType("late")
    late.table = bytes(8 * PAGE_BYTES)  # It has pages of its own.
    modules = {"early": early, "blocked": None}
    monkeypatch.setattr(huge_pages, "sys", Mock(modules=modules))
    passes: list[list[int]] = []

    def wait(_):
        if len(passes) == 2:
            modules["late"] = late
        passes.append([])
        return len(passes) > 3

    follow_imports(Mock(wait=wait), lambda address: passes[-1].append(address), 0.0)

    first, unchanged, imported, stopped = passes
    assert id(early.__name__) // PAGE_BYTES * PAGE_BYTES in first
    assert unchanged == stopped == []
    assert {*first, id(late.table) // PAGE_BYTES * PAGE_BYTES} <= set(imported)


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux collapses pages")
def test_a_collapse_keeps_the_contents_and_ignores_unmapped_pages():
    content = bytes(range(256)) * (3 * PAGE_BYTES // 256)
    before = bytearray(content)

    huge_pages._collapse((id(content) + PAGE_BYTES) & -PAGE_BYTES)
    huge_pages._collapse(0)

    assert content == before
