"""The three matchers of regular expressions agree, and the limits hold."""

from itertools import product
from random import Random

import numpy as np
import pytest

from crescando.catalog.datatypes.registry import DataError
from crescando.compute.columns.dictionary import Dictionary
from crescando.compute.expressions.values import to_column
from crescando.compute.functions import FUNCTIONS
from crescando.compute.functions.vectors import from_results
from crescando.compute.regex.columns import RegexAutomata, matching
from crescando.compute.regex.program import compiled
from crescando.schema import DataType
from tests.scale import quick_cases, scaled

ATOMS = [*"aab. 日", r"\w", r"\W", "[ab]", "[^a]", "[^日]", "[a€]", r"\n"]
CONSTRAINTS = ["^", "$", "^", "$", r"\m", r"\M", r"\y", r"\Y"]
QUANTIFIERS = [""] * 9 + ["*", "+", "?", "*?", "+?", "{2}", "{0,2}", "{1,9}"]


def random_pattern(rng, depth=2):
    def piece():
        if rng.random() < 0.15:
            return rng.choice(CONSTRAINTS)
        atom = f"({random_pattern(rng, depth - 1)})" if depth and rng.random() < 0.25 else rng.choice(ATOMS)
        return atom + rng.choice(QUANTIFIERS)

    return "|".join("".join(piece() for _ in range(rng.randint(1, 3))) for _ in range(rng.choice([1, 1, 2])))


@pytest.mark.parametrize("seed", range(scaled(1, 10)))
def test_automata_and_columns_agree_with_single_strings(kernel_set, seed):
    rng = Random(seed)
    strings = ["".join(x) for n in range(3) for x in product("abA 日€\n", repeat=n)] + ["a" * 39, "a" * 40]
    dictionary = Dictionary(strings + ["".join(rng.choices("aab 日", k=5)) for _ in range(60)])
    codes = np.arange(len(dictionary))
    programs = [compiled(random_pattern(rng), rng.choice("ci")) for _ in range(200)] + [compiled("a{40}")] * 2
    automata = RegexAutomata(programs)
    finals = automata.run(dictionary, codes)

    assert {each.approximation.is_exact for each in programs} == {True, False}
    for index, program in enumerate(programs):
        expected = list(map(program.test, dictionary.decode(codes)))
        assert automata.matches(finals, index).tolist() == expected, program.source
        assert matching(program, dictionary, codes).tolist() == expected, program.source


@quick_cases(every=3)
@pytest.mark.parametrize("form", ["{}", "^{}", "^(?:{})$", "^{}.*$"])
def test_columns_are_replaced_as_single_strings_are(form):
    rng, function, n_compared = Random(0), FUNCTIONS["regexp_replace"], 0
    strings = ["".join(rng.choices("aab 日\n", k=n % 9)) for n in range(40)]
    for _ in range(scaled(400, 3_000)):
        flags = rng.choice([(), ("i",), ("g",), ("n",), ("gn",)])
        constants = (
            form.format(random_pattern(rng, 1)),
            rng.choice(["", "-", r"<\1>", r"\2\1", r"\&"]),
            *flags,
        )
        values = [from_results(x, DataType.STRING) for x in (strings, *([each] for each in constants))]
        if found := function.vector(*values):
            assert to_column(found).to_list() == [function.scalar(x, *constants) for x in strings], constants
            n_compared += 1
    assert n_compared > 10


@pytest.mark.parametrize(
    ("pattern", "problem"),
    [
        (r"(a)\1", "back references"),
        ("a(?!b)", "lookahead"),
        (r"(?n)^\m", "newline-sensitive"),
        *((x, "too large") for x in ("a" * 10_001, "(a{255}){4}", r"\w{255}" * 10, "(" * 33, "(a)" * 101)),
    ],
    ids=lambda each: each[:12],
)
def test_a_refusal_names_its_reason(pattern, problem):
    with pytest.raises(DataError, match=problem):
        compiled(pattern)


@quick_cases("*m-*")
@pytest.mark.parametrize("atom", [".", r"[\u0081-\U0010fffe]"])
@pytest.mark.parametrize("start", ["", r"\m"])
def test_the_library_compiles_the_largest_patterns(start, atom):
    program = compiled(start + "(a)" + f"{atom}{{0,255}}" * 39)

    assert program.groups(b"a", *program.spans(b"a")) == [(0, 1), (0, 1)]
    assert matching(program, Dictionary(["a"]), np.zeros(16, np.int64)).all()


def test_work_is_bounded():
    count, replace = FUNCTIONS["regexp_count"].scalar, FUNCTIONS["regexp_replace"].scalar

    assert count("a" * 100_000, "(a+)+b") == 0
    assert count(("a" * 200 + " ") * 5_000, r"\s+") == 5_000
    for pattern in ("a{255}", "a*b{100}|a"):
        with pytest.raises(DataError, match="too long for this"):
            count("a" * 1_000_000, pattern)
    with pytest.raises(DataError, match="result of regexp_replace"):
        replace("a" * 100_000, ".+", r"\&" * 100_000)


def test_case_is_ignored_beyond_ascii():
    assert compiled("^é[à-å]ω$", "i").test("ÉÄΩ")
    assert not compiled("[^é]|k", "i").test("É")
    assert not compiled("k", "i").test("\N{KELVIN SIGN}")
