"""Rewrite ``plans.txt`` and ``listings.txt`` with the present plans and programs."""

import crescando
from tests.query.plans.cases import PLANS, fill_for_examples, plans
from tests.query.plans.listings import LISTINGS, listings, open_shop

if __name__ == "__main__":
    with crescando.open(timeout_s=120) as store:
        fill_for_examples(store)
        PLANS.write_text(plans(store), encoding="utf-8")
    with open_shop() as store:
        LISTINGS.write_text(listings(store), encoding="utf-8")
