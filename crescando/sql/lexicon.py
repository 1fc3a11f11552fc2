"""The lexical rules of SQL and of the store's grammar, as regular expressions, and their string escapes."""

import re
from collections.abc import Mapping
from functools import cached_property

STRING = r"'[^']*+(?:''[^']*+)*+'"
ESCAPED = r"[Ee]'[^'\\]*+(?:(?:''|\\[\s\S])[^'\\]*+)*+'"
NUMERAL = r"(?>(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][+-]?[0-9]+)?)"
_LINE_COMMENT = r"--[^\r\n]*+"


class Lexicon:
    """The lexical rules of a dialect. Each pattern is compiled at its first use, which takes milliseconds.

    Attributes
    ----------
    token : pattern
        Matches space and one token. Its last group is named for the `Token.kind`, for one of `errors`,
        ``unicode`` for a string or name after ``U&``, or ``comment`` for the start of a nesting comment.
    escape : pattern
        Matches an escape in ``E'...'``; see `unescaped`.
    errors : mapping
        The SQLSTATE and message for each kind of malformed token; ``{}`` stands for the token.
    """

    def __init__(
        self,
        token: str,
        escape: bytes,
        errors: Mapping[str, tuple[str, str]] | None = None,
    ) -> None:
        self._token, self._escape = token, escape
        self.errors = errors or {}

    @cached_property
    def token(self) -> re.Pattern[str]:
        return re.compile(self._token)

    @cached_property
    def escape(self) -> re.Pattern[bytes]:
        return re.compile(self._escape)


def _opaque(in_word: str, tag: str) -> str:
    return (
        rf"""(?<!{in_word}){ESCAPED}|'[^']*+'?|"[^"]*+"?"""
        rf"|(?<!{in_word})(?P<tag>{tag})[\s\S]*?(?:(?P=tag)|\Z)"
    )


# Escapes

_BYTE_ESCAPE = rb"(?P<octal>[0-7]{1,3})|x(?P<hex>[0-9A-Fa-f]{1,2})"
_STRING_ESCAPE = rb"(?s)'(?P<quote>')|\\(?:%b|(?P<code>u[0-9A-Fa-f]{4}|U[0-9A-Fa-f]{8})|" % _BYTE_ESCAPE
COPY_ESCAPE = re.compile(rb"(?s)\\(?:%b|(?P<control>[bfnrtv])|(?P<other>.))" % _BYTE_ESCAPE)
"""The escapes of COPY's text format."""
_CONTROLS = {b"b": b"\b", b"f": b"\f", b"n": b"\n", b"r": b"\r", b"t": b"\t", b"v": b"\v"}


def unescaped(data: bytes, escape: re.Pattern[bytes] = COPY_ESCAPE) -> bytes:
    """Resolve backslash escapes. Raises `KeyError` for a malformed one, `ValueError` for a bad code point."""
    return escape.sub(_escaped_bytes, data)


def _escaped_bytes(found: re.Match[bytes]) -> bytes:
    kind = str(found.lastgroup)
    code = found[kind]
    if kind == "control":
        return _CONTROLS[code]
    if kind == "code":
        return chr(min(int(code[1:], 16), 1 << 21)).encode(errors="surrogatepass")
    return bytes([int(code, 8 if kind == "octal" else 16) & 0xFF]) if kind in ("octal", "hex") else code


# The store's grammar

SPACE = rf"(?:[\s\ufeff]++|{_LINE_COMMENT}|/\*(?:[^*]++|\*(?!/))*+\*/)"
DOLLAR_TAG = r"\$(?:[^\W\d]\w*+)?\$"
_BEFORE_NAME = "|".join(
    rf"(?<=\b{word}\[)"
    for word in ("as", "by", "exists", "from", "into", "join", "on", "references", "select", "table", "view")
)
# A subscript or a list of constants is an error, not a name.
BRACKETED = rf"""\[(?:(?<![\w)\]"]\[)|(?i:{_BEFORE_NAME}))(?![-+0-9\s,.:]*+\]|\s*+['?])[^\][\r\n]++\]"""
QUOTED = rf'(?:"(?:[^"]++|"")++"|`(?:[^`]++|``)++`|{BRACKETED})'
NUMBER = rf"{NUMERAL}(?![\w.])"
TYPED = rf"(?i:x|(?:date|timestamp|timestamptz)\s*+){STRING}"
PARAMETER = r"(?:[?$][1-9][0-9]{0,6}|\?|:[^\W\d]\w*+)(?![0-9])"
OPAQUE = _opaque(r"\w", DOLLAR_TAG) + rf"|`[^`]*+`?|{BRACKETED}"
"""Matches a string or a quoted name in a script; one that is not closed extends to the end."""

STORE_LEXICON = Lexicon(
    (
        rf"{SPACE}*+(?:(?P<string>[Nn]?{STRING}|{ESCAPED}|(?P<tag>{DOLLAR_TAG})[\s\S]*?(?P=tag))"
        rf"|(?P<quoted>{QUOTED})|(?P<number>{NUMBER})|(?P<typed>{TYPED})"
        rf"|(?P<parameter>{PARAMETER})|(?P<word>[^\W\d]\w*)|(?P<end>(?:;{SPACE}*+)*+\Z)"
        r"|(?P<operator>(?!/\*|//|<<|>>|->)(?:<>|<=|>=|==|!=|\|\||::|\[\]|[-+*/%=<>(),.]))"
        rf"|(?P<other>/\*|//|<<|>>|->|{DOLLAR_TAG}|.))"
    ),
    _STRING_ESCAPE + rb"(?P<control>[bfnrtv])|(?P<other>.))",
)

# PostgreSQL's dialect

# Any character outside ASCII is a letter. A negated class compiles much faster than that range.
_LETTER = r"[^\0-@\[-^`{-\x7f]"
_IN_WORD = r"[^\0-#%-/:-@\[-^`{-\x7f]"
_SPACE = rf"(?:[ \t\n\r\f\v]++|{_LINE_COMMENT})"
_TAG = rf"\$(?:{_LETTER}(?:{_LETTER}|[0-9])*+)?\$"
_CONTINUED = rf"[ \t\f]*+(?:{_LINE_COMMENT})?[\n\r]{_SPACE}*+{STRING}"
_ARITHMETIC, _SPECIAL = r"(?:[+*<>=]|-(?!-)|/(?!\*))", r"[~!@#%^&|`?]"
# An operator has at most 63 characters, and ends with + or - only if it has a special one. No "!=-" exists.
_OPERATOR = (
    rf"::|!=(?=[-+])|[^-+*/<>=~!@#%^&|`?]|{_ARITHMETIC}{{0,62}}+{_SPECIAL}(?:{_ARITHMETIC}|{_SPECIAL})*+"
    rf"|{_ARITHMETIC}{{1,63}}(?<![-+])|[-+]"
)
_CELL = rf"(?:-?{NUMERAL}|[nN]?{STRING}|(?i:null|true|false))"
POSTGRES_ROW = rf"\(\s*+{_CELL}(?:\s*+,\s*+{_CELL})*+\s*+\)"
"""Matches a row of constants."""
# It includes simple strings, so that most statements take one match.
_PLAIN = r"""(?:[^;'"`[$/Ee-]++|[Ee](?!')|'[^']*+'|"[^"]*+"|-(?!-))++"""
SCRIPT_PART = (
    rf"{_SPACE}*+(?:(?P<end>;|\Z)|(?P<comment>/\*)|(?P<plain>{_PLAIN})"
    rf"|(?P<opaque>{_opaque(_IN_WORD, _TAG)}|[\s\S]))"
)
"""Matches space and a part of a script: the groups ``end``, ``comment``, ``opaque`` or ``plain``."""

POSTGRES_LEXICON = Lexicon(
    (
        rf"""{_SPACE}*+(?:(?P<prefixed>[bB]')"""
        rf"""|(?P<unicode>[uU]&(?P<body>{STRING}|"(?:[^"]++|"")++")"""
        rf"(?:{_SPACE}*+(?i:uescape){_SPACE}*+(?P<mark>{STRING}))?)"
        rf"|(?P<string>[nNxX]?{STRING}(?:{_CONTINUED})*+|{ESCAPED}|(?P<tag>{_TAG})[\s\S]*?(?P=tag))"
        rf"|(?P<word>{_LETTER}{_IN_WORD}*+)|(?P<number>{NUMERAL})(?!{_LETTER})"
        rf"""|(?P<parameter>\$[0-9]++)(?!{_LETTER})|(?P<quoted>"(?:[^"]++|"")++")"""
        rf"""|(?P<operator>(?!['"0-9]|\.[0-9]|\$[0-9]|{_TAG})(?:{_OPERATOR}))|(?P<end>\Z)|(?P<comment>/\*)"""
        rf"""|(?P<empty>""(?!"))|(?P<open_name>")|(?P<open_string>')|(?P<open_dollar>{_TAG})|(?P<junk>.))"""
    ),
    # A \u without its digits is no control character, and so an error.
    _STRING_ESCAPE + rb"(?P<control>[bfnrtuU])|(?P<other>.))",
    {
        "prefixed": ("0A000", "literals that start with {} are not supported"),
        "junk": ("42601", "trailing junk after numeric literal"),
        "empty": ("42601", "zero-length delimited identifier"),
        "open_name": ("42601", "unterminated quoted identifier"),
        "open_string": ("42601", "unterminated quoted string"),
        "open_dollar": ("42601", "unterminated dollar-quoted string"),
    },
)
