"""Functions of strings and bytes. No letter outside ASCII has a case, which the locale C would ignore."""

# fmt: off
SAMPLES = {
    "text": [
        "", " ", "a", "ab ", "hi THOMAS o'neil", "x1y_z-w", "a\\b", 'say "x"', "select", "int", "name", "1a",
        "日本a語", "€\n😀",
    ],
    "char(5)": ["", "a", "ab", " ab", "abcde", "日本"],
    "varchar(6)": ["", "a ", "ab", "ab   "],
    "bytea": ["", "a", "abca", r"\x00", r"\x5c27ff80", r"\xe697a5", r"\xe697", "x" * 56, "y" * 57, "z" * 120],
    "int": ["-7", "-1", "0", "1", "2", "3", "9", "300"],
    "count=int": ["0", "1", "2", "50"],
    "bool": ["t", "f"],
    "inet": ["10.0.0.1", "10.0.0.0/8"],
    "interval": ["1 day 2 hours"],
    "text[]": ["{a,NULL}"],
    "jsonb": ['{"a": 1}'],
    "float8": ["1e20", "0.1"],
    "timestamptz": ["2024-02-29 12:00+02"],
    "date": ["2024-02-29"],
    "numeric(6,2)": ["1.50", "-0.05"],
    "template=text": [
        "", "%s", "%s, %s%%", "%I.%I", "%L %L", "%2$s %1$s %s", "%5s|%-5L|", "%*s|", "%2$*1$s|", "%-*2$s|",
        "%1$-4I|", "%", "%d", "%0$s", "%9$s", "%1", "%*1s", "%5%", "%--3s|", "%03s", "%99999999999s",
    ],
    "format=text": ["hex", "base64", "escape", "HEX", "rot13"],
    "encoded=text": [
        "", "00ff", "0A 0b", "0 0", "abc", "YQ==", "YWI=", "YW\nJj", "YQ", "Y===", "=", r"\\a\001", r"\9",
        r"\x4142", r"\x4", r"\400", "日",
    ],
    "escaped=text": [
        "a", r"\0061\+01F600", r"\u00e4\U0001F600", r"a\\b", r"\d83d\de00", r"\d83d", r"\x", r"\+2FFFFF",
    ],
    "encoding=text": ["UTF8", "utf-8", "LATIN1", "none"],
    "name=text": [
        "a", "A.b", ' "A b" . C ', '"a""b".c$', "a.", ".a", "", '""', '"a', "a b", "f(int)", "1a", "a.日",
    ],
}
# fmt: on

FORMS = """
unistr(<escaped>)
format(<template>, <text>, <text>)
format(<template>, <int>, <bool>, <char(5)>)
format(<template>, <bytea>, <int>, <date>)
format(<template>)
format('%s %L %I', <numeric(6,2)>, <char(5)>, <bool>)
concat(<text>, <int>, <bool>, <char(5)>, <bytea>, <date>, <numeric(6,2)>, NULL)
concat(<text>)
concat_ws(<text>, <text>, <int>, <char(5)>)
concat_ws(<char(5)>, <bool>, NULL, 'x')
quote_ident(<text>)
quote_literal(<text>)
quote_literal(<bool>) || quote_literal(<char(5)>) || quote_literal(<bytea>)
quote_nullable(<text>) || quote_nullable(<int>)
initcap(<text>)
parse_ident(<name>)
parse_ident(<name>, <bool>)
concat(<inet>, <interval>, <text[]>, <jsonb>, <float8>, <timestamptz>)
overlay(<text> PLACING <text> FROM <int>)
overlay(<text> PLACING <char(5)> FROM <int> FOR <int>)
overlay(<bytea> PLACING <bytea> FROM <int> FOR <int>)
octet_length(<text>) + bit_length(<text>)
octet_length(<bytea>) + bit_length(<bytea>) + length(<bytea>)
octet_length(<char(5)>)
bit_length(<char(5)>) + length(<char(5)>)
<text> ^@ <varchar(6)>
<char(5)> ^@ <text>
<char(5)> = <varchar(6)>
<char(5)> < <text>
<char(5)> || <varchar(6)> || '|'
<char(5)> LIKE '% '
<text>::char(3)
<char(5)>::varchar(3)
upper(<char(5)>)
encode(<bytea>, <format>)
decode(<encoded>, <format>)
decode(encode(<bytea>, 'base64'), 'base64')
<bytea>::text
<bytea>::varchar(5)
<encoded>::bytea
convert_to(<text>, <encoding>)
convert_from(<bytea>, <encoding>)
md5(<bytea>) || md5(<text>) || md5('a')
sha224(<bytea>) || sha256(<bytea>) || sha384(<bytea>) || sha512('a')
get_byte(<bytea>, <int>)
set_byte(<bytea>, <int>, <int>)
get_bit(<bytea>, <int>)
set_bit(<bytea>, <int>, <count>)
bit_count(<bytea>)
position(<bytea> IN <bytea>)
btrim(<bytea>, <bytea>)
ltrim(<bytea>, <bytea>) || trim(TRAILING <bytea> FROM <bytea>)
substring(<bytea> FROM <int> FOR <count>)
substr(<text>, <int>, <int>)
SELECT initcap(<text#1>), count(*) FROM <> GROUP BY 1 ORDER BY 1
UPDATE <> SET <text#1> = format('%L', <text>), <bytea#1> = sha256(<bytea>) RETURNING <text#1>, <bytea#1>
"""
FORMS += """
ascii(<text>) + char_length(<text>) + character_length(<char(5)>) + strpos(<text>, <text>)
chr(<count> + 1) || lower(<text>) || reverse(<text>) || repeat(<text>, <int>)
lpad(<text>, <int>, <text>) || rpad(<text>, <int>) || right(<text>, <int>) || rtrim(<text>)
split_part(<text>, <text>, <int>)
starts_with(translate(<text>, <text>, <text>), <text>)
"""
