import asyncio

import pytest

import crescando
from benchmarks.transactions import transfers
from benchmarks.transactions.bank import QUICK


def test_the_bank_detects_a_transfer_that_was_not_acknowledged():
    with crescando.open() as store:
        bank = transfers.crescando_bank(store, QUICK)
        rate, _ = asyncio.run(bank.trial(range(10), 0.2, 0))
        bank.verify(QUICK)
        assert any(bank.moved.values()), rate

        store.sql("UPDATE accounts SET balance = balance + 2 * id - 1 WHERE id < 2")
        with pytest.raises(AssertionError, match="differ from the acknowledged"):
            bank.verify(QUICK)
