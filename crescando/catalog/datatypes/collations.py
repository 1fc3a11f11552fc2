"""Collations of the C library and of ICU, which sort strings, change their case and classify characters.

A collation is named ``libc:COLLATE:CTYPE``, ``icu:LOCALE``, ``icu-loose:LOCALE`` if strings that sort alike
are equal, ``builtin:LOCALE``, ``bytes:CODEC:CTYPE`` for the byte order of an encoding, ``unicode`` for the
store's own rules, or ``unicode:CTYPE`` for those with a locale's classes.
Libraries differ between hosts and versions, so nothing that is logged may depend on a result.
"""

import codecs
import ctypes
import re
import sys
import unicodedata
import weakref
from collections.abc import Callable
from ctypes import byref, c_bool, c_char_p, c_int, c_int32, c_size_t, c_uint32, c_void_p
from functools import cache, lru_cache, partial
from itertools import groupby
from typing import Any, NamedTuple

from crescando.catalog.datatypes.comparison_keys import comparison_key

UNICODE = "unicode"
"""Code point order, and the full case mappings of Unicode."""

ASCII = "libc:C:C"

LOOSE = "icu-loose"

APPROXIMATE = "approximate:"
"""Precedes a name if this library has given other results than the source of the data."""

_LOCALE = re.compile(r"[A-Za-z0-9_.@=;-]{0,200}")
_PLAIN_LOCALES = ("C", "POSIX")
_TURKIC = re.compile(r"(az|crh|ku|tr|tt)(?![a-z])")
"""The languages in which i and I are different letters."""

_OPEN_MAX = 64
_ASCII_END = 0x80
_ICU_VERSIONS = range(99, 59, -1)
_UTF16 = "utf-16-le" if sys.byteorder == "little" else "utf-16-be"
_COLLATE_AND_CTYPE = 0b11 if sys.platform == "darwin" else 0b1001
"""``LC_COLLATE_MASK | LC_CTYPE_MASK``."""

_CLASSES = ("alnum", "alpha", "digit", "graph", "lower", "print", "punct", "space", "upper")

Mapping = Callable[[str], str]


class Characters(NamedTuple):
    """What a regular expression needs to know about a code point. A class without a test is that of ASCII."""

    tests: dict[str, Callable[[int], object]]
    lower: Callable[[int], int]
    upper: Callable[[int], int]


class Collation(NamedTuple):
    """The rules of a collation.

    Attributes
    ----------
    key : callable or None
        Returns bytes without NUL that sort as the string does. None means code point order.
    cases : dict
        The functions ``lower``, ``upper`` and ``initcap``, except where the store's own apply. It has
        ``casefold`` only if that differs from ``lower``.
    is_loose : bool
        Whether strings with the same key are equal. Otherwise their code points break the tie.
    is_turkic : bool
        Whether i and I are different letters. Otherwise ASCII strings change their case as usual.
    characters : Characters or None
        None means the store's own classes and cases.
    version : str
        The version of an ICU collator, as PostgreSQL records it.
    """

    key: Callable[[str], bytes] | None
    cases: dict[str, Mapping]
    is_loose: bool = False
    is_turkic: bool = False
    characters: Characters | None = None
    version: str = ""


@lru_cache(maxsize=_OPEN_MAX)
def collation_named(name: str) -> Collation | None:
    """Return a collation, or None if this host lacks its library or its locale."""
    provider, *locales = name.removeprefix(APPROXIMATE).split(":")
    if not all(map(_LOCALE.fullmatch, locales)):
        return None
    try:
        match provider, locales:
            case "unicode", []:
                return Collation(None, {})
            case "unicode", [ctype]:
                return Collation(None, {}, characters=_Locale(ctype).characters())
            case "libc", [order, ctype]:
                return _of_libc(order, ctype)
            case "bytes", [codec, ctype]:
                return _of_libc("C", ctype)._replace(
                    key=partial(str.encode, encoding=codecs.lookup(codec).name, errors="replace")
                )
            case "builtin", [locale]:
                return _built_in(is_full=locale == "PG_UNICODE_FAST")
            case "icu" | "icu-loose", [locale]:
                return _of_icu(locale)._replace(is_loose=provider == LOOSE)
    except AttributeError, LookupError, OSError:
        pass
    return None


def doubt_about(name: str) -> str | None:
    """Return why results under a collation can differ from those of its source, and the fix."""
    shown = name.removeprefix(APPROXIMATE)
    if collation_named(name) is None:
        needed = "ICU's library" if shown.startswith("icu") else "that locale"
        return f'the collation "{shown}" is unavailable; install {needed}, or write COLLATE "C"'
    if name != shown:
        problem = f'the collation "{shown}" has other rules here than on the source'
        return f'{problem}; install the same version, or write COLLATE "C"'
    return None


def _function(library: ctypes.CDLL, name: str, result: Any, *arguments: Any) -> Callable[..., Any]:
    function = library[name]
    function.restype, function.argtypes = result, arguments
    return function


def _by_character(
    lower: Mapping, upper: Mapping, is_alphanumeric: Callable[[str], object]
) -> dict[str, Mapping]:
    def capitalized(string: str) -> str:
        parts, is_in_word = [], False
        for character in string:
            parts.append(lower(character) if is_in_word else upper(character))
            is_in_word = bool(is_alphanumeric(parts[-1]))
        return "".join(parts)

    return {
        "lower": lambda string: "".join(map(lower, string)),
        "upper": lambda string: "".join(map(upper, string)),
        "initcap": capitalized,
    }


class _Locale:
    """A locale of the C library, in UTF-8. Its calls are short, so they keep the interpreter lock."""

    def __init__(self, name: str) -> None:
        language, modifier = name.partition("@")[0].partition(".")[0], "".join(name.partition("@")[1:])
        library = self._library = ctypes.PyDLL(None)
        create = _function(library, "newlocale", c_void_p, c_int, c_char_p, c_void_p)
        self._handle = create(_COLLATE_AND_CTYPE, f"{language}.UTF-8{modifier}".encode(), None)
        if not self._handle:
            raise OSError(f"no locale {name}")
        weakref.finalize(self, _function(library, "freelocale", None, c_void_p), self._handle).atexit = False
        self._argument = c_void_p.from_param(self._handle)
        self._transform = _function(library, "strxfrm_l", c_size_t, c_char_p, c_char_p, c_size_t, c_void_p)

        self._compare = _function(library, "strcoll_l", c_int, c_char_p, c_char_p, c_void_p)

    def compare(self, first: str, second: str) -> int:
        return int(self._compare(first.encode(), second.encode(), self._handle))

    def key(self, string: str) -> bytes:
        encoded = string.encode()
        size = 8 * len(encoded) + 16
        while True:
            buffer = ctypes.create_string_buffer(size)
            if (needed := self._transform(buffer, encoded, size, self._handle)) < size:
                return buffer.value
            size = needed + 1

    def _of_point(self, name: str) -> Callable[[int], int]:
        # Undeclared arguments are passed twice as fast. `self` keeps the locale open.
        function = self._library[name]
        return lambda point: function(point, self._argument)

    def cases(self) -> dict[str, Mapping]:
        lower, upper, test = map(self._of_point, ("towlower_l", "towupper_l", "iswalnum_l"))
        return _by_character(
            cache(lambda character: chr(lower(ord(character)))),
            cache(lambda character: chr(upper(ord(character)))),
            cache(lambda character: test(ord(character))),
        )

    def characters(self) -> Characters:
        """As in PostgreSQL's default collation, ASCII letters have their usual cases in every language."""
        lower, upper = map(self._of_point, ("towlower_l", "towupper_l"))
        return Characters(
            # The C standard allows no further digits.
            {name: self._of_point(f"isw{name}_l") for name in _CLASSES if name != "digit"},
            lambda point: _ascii_lower(point) if point < _ASCII_END else lower(point),
            lambda point: _ascii_upper(point) if point < _ASCII_END else upper(point),
        )


def _ascii_lower(point: int) -> int:
    return ord(chr(point).lower()) if point < _ASCII_END else point


def _ascii_upper(point: int) -> int:
    return ord(chr(point).upper()) if point < _ASCII_END else point


def _simply_folded(string: str) -> str:
    """Fold each character that has a folding of the same length."""
    choices = ((each.casefold(), each.lower(), each) for each in string)
    return "".join(next(folded for folded in each if len(folded) == 1) for each in choices)


def _built_in(*, is_full: bool) -> Collation:
    """Return PostgreSQL's own provider. Unless it `is_full`, it has POSIX's classes and the simple cases."""
    simple = _Locale("C")
    characters, cases = simple.characters(), simple.cases()

    def category(point: int) -> str:
        return unicodedata.category(chr(point))

    def is_alpha(point: int) -> bool:
        return bool(characters.tests["alpha"](point)) and category(point) != "Nd"

    def is_digit(point: int) -> bool:
        return category(point) == "Nd" and (is_full or point < _ASCII_END)

    def is_space(point: int) -> bool:
        return chr(point).isspace() and chr(point) not in "\x1c\x1d\x1e\x1f"

    def is_graph(point: int) -> bool:
        return category(point) not in ("Cc", "Cs", "Cn") and not is_space(point)

    tests: dict[str, Callable[[int], object]] = {
        "alnum": lambda point: is_alpha(point) or is_digit(point),
        "alpha": is_alpha,
        "digit": is_digit,
        "graph": is_graph,
        "lower": lambda point: chr(point).islower(),
        "print": lambda point: is_graph(point) or category(point) == "Zs",
        "punct": lambda point: category(point)[0] in ("P" if is_full else "PS") and not is_alpha(point),
        "space": is_space,
        "upper": lambda point: chr(point).isupper(),
    }
    lower, first = (str.lower, str.title) if is_full else (cases["lower"], cases["upper"])

    def capitalized(string: str) -> str:
        words = ("".join(word) for _, word in groupby(string, lambda each: tests["alnum"](ord(each))))
        return "".join(first(word[0]) + lower(word)[len(lower(word[0])) :] for word in words)

    own = {"lower": lower, "upper": str.upper if is_full else cases["upper"], "initcap": capitalized}
    own["casefold"] = str.casefold if is_full else _simply_folded
    return Collation(None, own, characters=characters._replace(tests=tests))


def _of_libc(order: str, ctype: str) -> Collation:
    ordering = None if order.partition(".")[0] in _PLAIN_LOCALES else _Locale(order)
    key = None if ordering is None else comparison_key(ordering.key, ordering.compare)
    if ctype not in _PLAIN_LOCALES:
        locale, is_turkic = _Locale(ctype), bool(_TURKIC.match(ctype))
        return Collation(key, locale.cases(), is_turkic=is_turkic, characters=locale.characters())
    cases = _by_character(
        lambda character: character.lower() if character.isascii() else character,
        lambda character: character.upper() if character.isascii() else character,
        lambda character: character.isascii() and character.isalnum(),
    )
    return Collation(key, cases, characters=Characters({}, _ascii_lower, _ascii_upper))


@cache
def _icu() -> tuple[ctypes.CDLL, str]:
    """Return the library, and the suffix of its symbols."""
    if sys.platform == "darwin":
        return ctypes.PyDLL("libicucore.dylib"), ""
    for version in _ICU_VERSIONS:
        try:
            return ctypes.PyDLL(f"libicui18n.so.{version}"), f"_{version}"
        except OSError:
            continue
    raise OSError("no ICU library")


def _icu_function(name: str, result: Any, *arguments: Any) -> Callable[..., Any]:
    library, suffix = _icu()
    return _function(library, name + suffix, result, *arguments)


class _Collator:
    """A collator of ICU."""

    def __init__(self, locale: str) -> None:
        status, create = c_int(0), _icu_function("ucol_open", c_void_p, c_char_p, c_void_p)
        self._handle = create(locale.encode(), byref(status))
        if status.value > 0:
            raise OSError(f"no collator for {locale}")
        weakref.finalize(self, _icu_function("ucol_close", None, c_void_p), self._handle).atexit = False
        self._sort_key = _icu_function(
            "ucol_getSortKey", c_int32, c_void_p, c_char_p, c_int32, c_char_p, c_int32
        )

    def version(self) -> str:
        numbers, string = ctypes.create_string_buffer(4), ctypes.create_string_buffer(20)
        _icu_function("ucol_getVersion", None, c_void_p, c_char_p)(self._handle, numbers)
        _icu_function("u_versionToString", None, c_char_p, c_char_p)(numbers, string)
        return string.value.decode()

    def key(self, string: str) -> bytes:
        encoded = string.encode(_UTF16)
        size = 2 * len(encoded) + 16
        while True:
            buffer = ctypes.create_string_buffer(size)
            if (needed := self._sort_key(self._handle, encoded, len(encoded) // 2, buffer, size)) <= size:
                return buffer.value
            size = needed


def _mapped_by_icu(function: Callable[..., Any], arguments: tuple[object, ...], string: str) -> str:
    encoded, status = string.encode(_UTF16), c_int(0)
    capacity = 3 * (len(encoded) // 2) + 1  # A character becomes at most three.
    buffer = ctypes.create_string_buffer(2 * capacity)
    length = function(buffer, capacity, encoded, len(encoded) // 2, *arguments, byref(status))
    if status.value > 0:
        raise ValueError(f"ICU reports error {status.value}")
    return buffer.raw[: 2 * length].decode(_UTF16)


def _of_icu(locale: str) -> Collation:
    strings, name = (c_char_p, c_int32, c_char_p, c_int32), locale.encode()
    lower = _icu_function("u_strToLower", c_int32, *strings, c_char_p, c_void_p)
    upper = _icu_function("u_strToUpper", c_int32, *strings, c_char_p, c_void_p)
    title = _icu_function("u_strToTitle", c_int32, *strings, c_void_p, c_char_p, c_void_p)
    cases: dict[str, Mapping] = {
        "lower": partial(_mapped_by_icu, lower, (name,)),
        "upper": partial(_mapped_by_icu, upper, (name,)),
        "initcap": partial(_mapped_by_icu, title, (None, name)),
    }
    # The option 1 selects the Turkic mappings of I.
    fold = _icu_function("u_strFoldCase", c_int32, *strings, c_uint32, c_void_p)
    cases["casefold"] = partial(_mapped_by_icu, fold, (int(locale.startswith(("tr", "az"))),))
    characters = Characters(
        {each: _icu_function(f"u_is{each}", c_bool, c_int32) for each in _CLASSES},
        _icu_function("u_tolower", c_int32, c_int32),
        _icu_function("u_toupper", c_int32, c_int32),
    )
    is_turkic, collator = bool(_TURKIC.match(locale)), _Collator(locale)
    return Collation(
        collator.key, cases, is_turkic=is_turkic, characters=characters, version=collator.version()
    )
