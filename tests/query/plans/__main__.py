"""Rewrite ``plans.txt`` with the present plans."""

import crescando
from tests.query.plans.cases import PLANS, fill_for_examples, plans

if __name__ == "__main__":
    with crescando.open(dialect="postgres", timeout_s=120) as store:
        fill_for_examples(store)
        PLANS.write_text(plans(store), encoding="utf-8")
