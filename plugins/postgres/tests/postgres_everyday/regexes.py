"""Regular expressions and SIMILAR TO."""

# fmt: off
SAMPLES = {
    "text": [
        "", "a", "abc", "ABC abc", "aaa", "foo bar,  baz", "abc01234xyz", "a\nb\n", "日本 a語b", "a.b*c",
        "x_1-y]", "https://a.example/b?c=1", "<a><b>", "a\\b",
    ],
    "char(5)": ["a", "abc"],
    "pattern=text": [
        "", "a", "^a", "b$", "^", "$", ".", "a*", "a+?", "a|ab|abc", "(a)(x)?(b)", "(http|https)(.*)", r"\s+",
        r"\s*", r"(\w+) (\w+)", r"(.*?)(\d+)(.*)", r"(.*)(\d+)(.*)", "<.*?>", "[^a-c]+", "[]x-]", r"[\d_]+",
        "[[:upper:][:punct:]]", r"\m.", r"\w*\M", r"\y", r"\Y", r"\Aa|c\Z", "a{2}", "(?i)(B)c{0,1}", r"\W",
        r"\u65e5|\x61|\142", "***=.b*", "(?x) a b # c", "(?n)^b$", "(?:a|b)+", "[^日]", "a{", r"\\|\.",
    ],
    "invalid=text": [
        "(", ")", "[a", "*", "a**", "a{2,1}", "a{256}", "a{1", "\\", r"\q", "[b-a]", "[[:x:]]", r"\1",
        "(?z)a", "^*", r"[\w-a]", r"\u12", "a(?i)", "[a-c-e]",
    ],
    "flags=text": ["", "i", "g", "gi", "n", "ic", "x", "w", "p", "q", "z"],
    "new=text": ["", "X", r"<\&>", r"\2\1", r"\\1", r"\0\x", "\\", "語"],
    "int": ["0", "1", "1", "1", "2", "2", "4", "40"],
    "bit=int": ["0", "1", "0", "1", "2"],
    "similar=text": [
        "", "%", "a%", "_b_", "%(b|d)%", "a+", "[a-c]{3}", "a.b%", r"%\_%", "%#*_", '%#"b+#"%', '%#"a%#"_',
        r'a\"%', "[^%]*", "%[]_]", "%[[:digit:]_]%", "^a$",
    ],
    "escape=text": ["#", "#", "\\", "", "##"],
}
# fmt: on

FORMS = r"""
<text> ~ <pattern>
<text> ~* <pattern>
<text> !~ <pattern>
<text> !~* <pattern>
<char(5)> ~ ' $'
'a' ~ <invalid>
<text> SIMILAR TO <similar>
<char(5)> NOT SIMILAR TO <similar>
'abc' SIMILAR TO <similar> ESCAPE <escape>
similar_to_escape(<similar>, <escape>)
substring(<text> FROM <pattern>)
substring(<text> SIMILAR <similar> ESCAPE '#')
substring('aabbc' FROM <similar> FOR <escape>)
substring('abc' SIMILAR 'a#"b#"c#"' ESCAPE <escape>)
regexp_like(<text>, <pattern>, <flags>)
regexp_count(<text>, <pattern>)
regexp_count(<text>, <pattern>, <int>, <flags>)
regexp_instr(<text>, <pattern>, <int>)
regexp_instr(<text>, <pattern>, 1, <int>, <bit>, 'i', <bit>)
regexp_substr(<text>, <pattern>)
regexp_substr(<text>, <pattern>, <int>, <int>, '', <bit>)
regexp_replace(<text>, <pattern>, <new>)
regexp_replace(<text>, <pattern>, <new>, 'g')
regexp_replace(<text>, <pattern>, <new>, <flags>)
regexp_replace(<text>, <pattern>, <new>, <int>)
regexp_replace(<text>, <pattern>, <new>, <int>, <bit>, <flags>)
regexp_match(<text>, <pattern>)
regexp_match(<text>, <pattern>, <flags>)
regexp_split_to_array(<text>, <pattern>)
regexp_split_to_array(<text>, <pattern>, <flags>)
SELECT regexp_matches(<text!>, <pattern!>, <flags!>)
SELECT (regexp_matches(<text!>, <pattern!>, 'g'))[1]
SELECT id, m, m[1] FROM <>, regexp_matches(<text>, <pattern>, 'g') WITH ORDINALITY t(m, n) ORDER BY id, n
SELECT * FROM regexp_split_to_table(<text!>, <pattern!>)
SELECT id, regexp_split_to_table(<text>, <pattern>, 'i') FROM <> ORDER BY 1, 2
SELECT id FROM <> WHERE <text> ~ <pattern!> ORDER BY id
SELECT substring(<text#1> FROM <pattern!>), count(*) FROM <> GROUP BY 1 ORDER BY 1
UPDATE <> SET <text#1> = regexp_replace(<text#1>, <pattern>, <new>, 'g') RETURNING id, <text#1>
DELETE FROM <> WHERE <text> ~* <pattern!> RETURNING id
"""
