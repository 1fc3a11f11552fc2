"""``min`` and ``max`` of a large dictionary discard rows by their first bytes."""

from random import Random

import crescando
from crescando.engine.scan.read import slots


def test_extremes_agree_with_python(monkeypatch):
    random, n_omitted, candidates = Random(0), [], slots._candidates

    def counted(function, owners, *rest):
        kept = candidates(function, owners, *rest)
        n_omitted.append(len(owners) - len(kept[0]))
        return kept

    monkeypatch.setattr(slots, "MANY_STRINGS", 4)
    monkeypatch.setattr(slots, "_candidates", counted)
    prefixes = ["", "\0", "a", "abcdefgh", "éééé"]
    strings = [random.choice(prefixes) + str(random.random())[2 : random.randrange(9)] for _ in range(9_000)]
    strings = [each if key % 7 and key % 3 else None for key, each in enumerate(strings)]
    groups = [[each for each in strings[group::3] if each is not None] for group in range(3)]
    with crescando.open() as store:
        rows = {"k": list(range(len(strings))), "s": strings}
        store.create_table("t", like=rows, primary_key="k").insert(rows).result()
        found = store.sql("SELECT min(s), max(s) FROM t WHERE k >= 0 GROUP BY k % 3 ORDER BY k % 3").rows()
    assert found == [(min(each, default=None), max(each, default=None)) for each in groups]
    assert sum(n_omitted) > len(strings)
