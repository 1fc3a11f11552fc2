"""The vectorised form of a function returns what its scalar form does, errors included."""

import json
from decimal import Decimal
from random import Random
from unittest.mock import patch

import numpy as np
import pytest

from crescando.catalog.datatypes import STORED_AS
from crescando.catalog.datatypes import json as jsonb
from crescando.catalog.datatypes.networks import Address
from crescando.compute.expressions import wide
from crescando.compute.expressions.elementary import applied
from crescando.compute.functions import FUNCTIONS, json_splices, vectors
from crescando.compute.kernels import elementary
from crescando.compute.statement.functions import Cause, result_type
from crescando.sql.postgres.zones import definition
from tests.compute.compiled import using
from tests.scale import scaled

N_ROWS = scaled(600, 20_000)

KEYS = "a", "b", "ab", "é", "", "0", "zz", "k" * 70
SCALARS = (
    "1",
    "1.0",
    "1.50",
    "1.5",
    "10",
    "0",
    "0.00",
    "-1",
    '"a"',
    '"1"',
    '""',
    '"é"',
    "true",
    "false",
    "null",
)
ODD_SCALARS = "1e0", "-0", r'"\u0061"', r'"\n\""', r'"\u0000"', "1e999999", "tru", '"a'


def document(rng, depth=0):
    kind = rng.random() * (0.55 if depth == 0 else 1) + (depth > 2)
    if kind < 0.38:
        keys = [
            json.dumps(x, ensure_ascii=rng.random() < 0.02) for x in rng.choices(KEYS, k=rng.randrange(5))
        ]
        return "{" + ",".join(f"{each} : {document(rng, depth + 1)} " for each in keys) + "}"
    if kind < 0.52:
        return "[" + " , ".join(document(rng, depth + 1) for _ in range(rng.randrange(4))) + "]"
    return rng.choice(ODD_SCALARS if rng.random() < 0.03 else SCALARS)


def stored_document(rng):
    """Return a document that is normalized, or sometimes one that an earlier release has stored unchecked."""
    written = document(rng)
    try:
        return jsonb.normalized(written) if rng.random() < 0.9 else " " * rng.randrange(2) + written
    except jsonb.DataError:
        return written


def text(rng):
    letters = rng.choice(["ab", "abc19_", "ab=&'\"\\ X", "aé€😀\n"])
    return "".join(rng.choices(letters, k=rng.randrange(rng.choice([4, 25]))))


def address(rng):
    width = 128 if rng.random() < 0.1 else 32
    number = rng.choice([0, (1 << width) - 1, 10 << width - 8 | rng.getrandbits(9), rng.getrandbits(width)])
    return Address(width, rng.choice([0, width, rng.randint(0, width)]), number)


def path(rng):
    return rng.choices([*KEYS[:3] * 4, *KEYS, None, '"'], k=rng.choice([0, 1, 1, 1, 2, 3]))


def integers(n_bits):
    bound = 1 << n_bits - 1
    return f"int{max(n_bits // 8, 4)}", lambda rng: rng.randrange(-bound, bound) >> rng.randrange(n_bits)


def numeric(rng):
    return Decimal(rng.randrange(-(10**9), 10**9) >> rng.randrange(32)).scaleb(-rng.randrange(5))


def formatted_number(rng):
    if rng.random() < 0.2:
        return "".join(rng.choices("0123456789 ,.-+<$a", k=rng.randrange(8)))
    return format(numeric(rng), rng.choice(["f", ",f", "+.2f", "12,.2f"]))


def real(rng):
    edges = 0.0, -0.0, 1e-4, 1e10, 9999999999.999998, 1e15, 5e-324, float("inf")
    number = rng.uniform(-9, 9) * 10.0 ** rng.randint(-6, 12)
    return rng.choice([number, number, round(number, 2), float(round(number)), rng.choice(edges)])


def one_of(kind, *values):
    return kind, lambda rng: rng.choice(values)


DOCUMENT, PATH, TEXT, INET = ("jsonb", stored_document), ("_text", path), ("text", text), ("inet", address)
BYTES = "bytea", lambda rng: bytes(rng.choices(b"ab\\\0\xff\xc3\xa9", k=rng.randrange(6)))
FLAG, SMALL = one_of("bool", False, True), one_of("int4", -9, -1, 0, 1, 2, 3, 9, 32, 33, 300)
OFFSET = one_of("int8", 0, 1, -1, 1 << 32, -(1 << 31), 1 << 62, -(1 << 63))
ENCODING = one_of("text", "UTF8", "latin1", "x")
PATTERN = one_of(
    "text", "a", "a=([^&]+)", "(a)(b)?", "(b*)a", "é.", "(a|ab)(c)?", "a*?", "^a", "(", "(x)?(?:a)(b)"
)
INSTANT = "timestamptz", lambda rng: rng.randrange(-(10**15), 4 * 10**15)
ZONE = one_of("text", *map(definition, ["UTC", "Europe/Berlin", "America/St_Johns"]), "invalid")
STRINGS = (
    "_text",
    lambda rng: [rng.choice([*[text(rng)] * 9, None]) for _ in range(rng.choice([0, 2, 4, 6, 3]))],
)
NUMERIC, FLOAT = ("numeric", numeric), ("float8", real)
LAYOUT = one_of(
    "text",
    "999G990D00",
    "FM9,999,999.999",
    "S0000",
    "9999999999PR",
    "L99.9MI",
    'FM"é"0.09',
    ".99",
    "99th",
    "",
)

CALLS = {
    **dict.fromkeys(["jsonb_contains", "jsonb_includes", "jsonb_concat"], (DOCUMENT, DOCUMENT)),
    **dict.fromkeys(["jsonb_exists_any", "jsonb_exists_all", "jsonb_delete_path"], (DOCUMENT, PATH)),
    **dict.fromkeys(["jsonb_set", "jsonb_insert"], (DOCUMENT, PATH, DOCUMENT, FLAG)),
    **dict.fromkeys(["json_elements", "json_values"], (("json", document), FLAG)),
    "json_keys": (("json", document),),
    "jsonb_delete": (DOCUMENT, PATH),
    "jsonb_get_text": (DOCUMENT, one_of("text", *KEYS)),
    **dict.fromkeys(["regexp_substring", "regexp_substr", "regexp_match"], (TEXT, PATTERN)),
    "regexp_replace": (TEXT, PATTERN, one_of("text", "", "é", r"<\1>"), one_of("text", "", "g")),
    **dict.fromkeys(["reverse", "ascii", "string_to_bytes", "unistr", "bit_length"], (TEXT,)),
    **dict.fromkeys(["quote_ident", "quote_literal", "quote_nullable"], (TEXT,)),
    "repeat": (TEXT, SMALL),
    "translate": (TEXT, TEXT, TEXT),
    "overlay": (TEXT, TEXT, SMALL, SMALL),
    "split_part": (TEXT, one_of("text", "a", "&", ""), SMALL),
    "convert_to": (TEXT, ENCODING),
    "convert_from": (BYTES, ENCODING),
    "decode": (TEXT, one_of("text", "escape", "hex")),
    "encode": (BYTES, one_of("text", "escape", "hex")),
    **dict.fromkeys(["bytes_md5", "bytes_reverse", "bytes_bit_count", "bytes_to_string"], (BYTES,)),
    **dict.fromkeys(["bytes_btrim", "bytes_ltrim", "bytes_rtrim"], (BYTES, BYTES)),
    **dict.fromkeys(["get_byte", "get_bit"], (BYTES, SMALL)),
    **dict.fromkeys(["set_byte", "set_bit"], (BYTES, SMALL, SMALL)),
    **dict.fromkeys(["network_overlap", "network_sub", "network_subeq", "network_sup"], (INET, INET)),
    **dict.fromkeys(["network_supeq", "inetand", "inetor", "inetmi", "inet_merge"], (INET, INET)),
    **dict.fromkeys(["inetnot", "network", "network_show", "host", "inet_abbrev", "family"], (INET,)),
    **dict.fromkeys(["masklen", "broadcast", "hostmask", "netmask"], (INET,)),
    **dict.fromkeys(["inetpl", "inetmi_int8"], (INET, OFFSET)),
    "inet_same_family": (INET, INET),
    "int8pl_inet": (OFFSET, INET),
    "inet_set_masklen": (INET, SMALL),
    **dict.fromkeys(["json_strip_nulls", "jsonb_strip_nulls", "jsonb_pretty"], (DOCUMENT,)),
    **dict.fromkeys(["json_object", "jsonb_object"], (STRINGS,)),
    "jsonb_contained": (DOCUMENT, DOCUMENT),
    **dict.fromkeys(["regexp_count", "regexp_instr", "regexp_split_to_array"], (TEXT, PATTERN)),
    **dict.fromkeys(["lower", "upper", "initcap", "md5"], (TEXT,)),
    **dict.fromkeys(["concat", "trim", "ltrim", "rtrim", "strpos"], (TEXT, TEXT)),
    "like": (TEXT, one_of("text", "a", "", "a%", "%b", "_b%a")),
    "replace": (TEXT, one_of("text", "a", "ab", "aa", "é", ""), TEXT),
    "concat_ws": (TEXT, TEXT, TEXT),
    "format": (one_of("text", "%s", "é%s: %s!", "%s%%s", "%s%s%s", "%L"), TEXT, TEXT),
    "crc32c": (BYTES,),
    **dict.fromkeys(["to_hex32", "to_oct32", "to_bin32"], (integers(32),)),
    **dict.fromkeys(["to_hex64", "to_oct64", "to_bin64"], (integers(64),)),
    **dict.fromkeys(["float8out", "erf", "erfc"], (FLOAT,)),
    "float4out": (("float4", lambda rng: float(np.float32(rng.uniform(-9, 9) * 10 ** rng.randint(-7, 8)))),),
    **dict.fromkeys(["gamma", "lgamma"], (("float8", lambda rng: rng.uniform(-9, 150)),)),
    "numeric_to_char": (NUMERIC, LAYOUT),
    "int4_to_char": (integers(32), LAYOUT),
    "to_number": (("text", formatted_number), LAYOUT),
    "make_interval": (integers(16), SMALL, SMALL, SMALL, SMALL, SMALL, one_of("float8", 2.5, -5e-7, 1e300)),
    "to_local": (INSTANT, ZONE),
    "truncate_instant": (one_of("text", "day", "hour"), INSTANT, ZONE),
}


def column(kind, items):
    pack = STORED_AS[kind].descriptor.pack
    return vectors.from_results([pack(x) if pack and x is not None else x for x in items], STORED_AS[kind])


def outcomes(value, arguments, accepts_null):
    """Return each row's value, None or cause. The evaluator decides the rows with a NULL argument."""
    n_rows = max(len(each.data) for each in arguments)
    value, is_decided = value.broadcast(n_rows), np.zeros(n_rows, np.bool_)
    for each in () if accepts_null else arguments:
        is_decided |= ~each.known()
    found = value.dictionary.decode(value.data) if value.type.is_textual else value.data.tolist()
    errors = [0] * n_rows if value.error is None else value.error.tolist()
    rows = zip(found, value.known(), errors, is_decided, strict=True)
    return [
        None if skipped else Cause(error) if error else x if known else None
        for x, known, error, skipped in rows
    ]


def first_difference(operator, n_draws, n_rows=N_ROWS):
    """Compare the forms with constants and with columns as the further arguments; count the scalar calls."""
    function, rng, n_calls = FUNCTIONS[operator], Random(operator), []
    subject = 1 if operator in ("truncate_instant", "format") else 0
    for draw in range(n_draws):
        lists = []
        for position, (_, generate) in enumerate(CALLS[operator]):
            pool = [generate(rng) for _ in range(n_rows if position == subject else 1 + 2 * (draw % 4 == 3))]
            lists.append(pool if len(pool) == 1 else rng.choices([*pool, None], k=n_rows))
        values = [column(kind, items) for (kind, _), items in zip(CALLS[operator], lists, strict=True)]
        types = [each.type for each in values]
        kind, options = result_type(operator, types), {"accepts_null": function.accepts_null}
        with patch.object(vectors, "map_distinct", wraps=vectors.map_distinct) as scalar:
            found = outcomes(vectors.on_columns(function, values, kind), values, **options)
        n_calls.append(sum(len(call.args[1][subject].data) for call in scalar.call_args_list))
        expected = outcomes(
            vectors.map_distinct(function.on_values(types), values, kind, **options), values, **options
        )
        for row, (ours, theirs) in enumerate(zip(found, expected, strict=True)):
            if ours != theirs:
                return ([each[row % len(each)] for each in lists], ours, theirs), n_calls
    return None, n_calls


@pytest.mark.parametrize("operator", CALLS)
def test_the_forms_agree(operator):
    with using("numba"):
        difference, n_calls = first_difference(operator, scaled(16, 50))
    assert difference is None
    assert operator == "quote_nullable" or min(n_calls) < 0.8 * N_ROWS


def test_a_splice_into_documents_of_any_form_is_found():
    with using("numba"), patch.object(json_splices.Documents, "check_normal", json_splices.Documents.check):
        assert first_difference("jsonb_set", 16)[0] is not None


@pytest.mark.parametrize("operator", ["jsonb_contains", "jsonb_includes"])
def test_containment_agrees_on_parts_of_the_documents(operator):
    rng, function = Random(0), FUNCTIONS[operator]

    def part_of(tree):
        if isinstance(tree, dict):
            return {key: part_of(each) for key, each in tree.items() if rng.random() < 0.5}
        return [part_of(each) for each in tree if rng.random() < 0.5] if isinstance(tree, list) else tree

    documents = [
        each
        for each in (stored_document(rng) for _ in range(N_ROWS))
        if not any(x in each for x in ODD_SCALARS[-4:])
    ]
    values, n_found = column("jsonb", documents), 0
    test = FUNCTIONS["jsonb_contains"].on_values([values.type] * 2)
    for each in documents[:100]:
        pattern = jsonb.written(part_of(jsonb.tree_of(each)))
        arguments = [values, column("jsonb", [pattern])]
        with using("numba"):
            found = outcomes(vectors.on_columns(function, arguments, STORED_AS["bool"]), arguments, False)
        assert found == [test(x, pattern) for x in documents], pattern
        n_found += sum(found) * (len(pattern) > 2)
    assert n_found > 100


@pytest.mark.parametrize("function", elementary.COMPILED, ids=lambda each: each.__name__)
def test_a_compiled_float_function_returns_the_bits_of_numpy(function):
    rng, n_rows = np.random.default_rng(0), scaled(5_000, 350_000)
    edges = [
        0.0,
        1.0,
        0.5,
        2.0,
        np.inf,
        np.nan,
        5e-324,
        2.2250738585072014e-308,
        1.7976931348623157e308,
        709.7,
        745.1,
    ]
    edges = np.array([*edges, *np.negative(edges)])

    def floats(edge_pairs):
        # NumPy reduces each large angle with fractions.
        any_bits = rng.integers(-(2**63), 2**63, 200 if function in elementary.PERIODIC else n_rows).view(
            float
        )
        return np.concatenate(
            [edge_pairs, any_bits, rng.uniform(-1, 1, n_rows), rng.uniform(-760, 760, n_rows)]
        )

    arguments = [floats(edges.repeat(len(edges))), floats(np.tile(edges, len(edges)))][
        : function.__code__.co_argcount
    ]
    results = []
    for kernel_set in "numpy", "numba":
        with using(kernel_set), np.errstate(all="ignore"):
            found = applied(function, *arguments)
        results.append(np.where(found == found, found, np.nan).view(np.int64))
    assert np.array_equal(*results)


@pytest.mark.parametrize(
    "operator",
    ["numeric_sqrt", "numeric_div_trunc", "numeric_gcd", "numeric_lcm", "scale", "min_scale", "trim_scale"],
)
def test_a_function_of_numerics_agrees_with_its_definition(operator):
    function, rng, n_vectorised = FUNCTIONS[operator], Random(operator), 0
    for _ in range(scaled(4, 50)):
        values = [column("numeric", [numeric(rng) for _ in range(N_ROWS)]) for _ in function.argument_types]
        values[1:] = [column("numeric", [Decimal(rng.randrange(-99, 99)).scaleb(-1)]) for _ in values[1:]]
        types = [each.type for each in values]
        kind = result_type(operator, types)
        if (found := wide.applied(operator, kind, values)) is not None:
            expected = vectors.map_distinct(function.on_values(types), values, kind)
            assert outcomes(found, values, False) == outcomes(expected, values, False)
            n_vectorised += 1
    assert n_vectorised > 2
