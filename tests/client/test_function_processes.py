"""A store never takes its own function for the namesake in another process."""

import os
import subprocess
import sys

import pytest

PROGRAM = """
import os, crescando
from crescando.errors import FunctionUnavailableError

crescando.create_function("inherited", lambda net: net + 1, ["int64"], "int64")
ready, announce = os.pipe()
child = os.fork()
crescando.create_function("gross", lambda net: net + (19 if child else 7), ["int64"], "int64")
if child:
    with crescando.open("shop") as store:
        store.sql("CREATE TABLE prices AS SELECT 100 AS net")
        store.sql("CREATE VIEW v AS SELECT gross(net) AS gross FROM prices")
        store.serve()
        os.write(announce, b".")
        assert os.waitpid(child, 0)[1] == 0
        assert store.sql("SELECT max(gross) FROM v").rows() == [(119,)]
else:
    os.close(announce)
    assert os.read(ready, 1)
    with crescando.connect("shop", timeout_s=100) as store:
        assert store.sql("SELECT gross(100)").rows() == [(107,)]
        assert store.sql("SELECT max(inherited(net)) FROM prices").rows() == [(101,)]
        for sql in (
            "SELECT gross(net) FROM prices",
            "SELECT max(gross) FROM v",
            "DELETE FROM prices WHERE gross(net) = 119",
        ):
            try:
                print(store.sql(sql))
            except FunctionUnavailableError as error:
                print(error)
"""


@pytest.mark.skipif(not hasattr(os, "fork"), reason="forks")
def test_a_forked_client_shares_only_inherited_functions(tmp_path):
    environment = os.environ | {"CRESCANDO_KERNELS": "numpy"}
    output = subprocess.check_output(
        [sys.executable, "-c", PROGRAM], cwd=tmp_path, env=environment, text=True, timeout=240
    )
    assert output.count("create_function() affects only its own process") == 3, output
