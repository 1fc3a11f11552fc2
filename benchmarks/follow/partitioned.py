"""Run ``crescando-postgres`` with as many embedded storage processes as the first argument says."""

import sys
from functools import partial
from unittest.mock import patch

from crescando_postgres.__main__ import main

import crescando

if __name__ == "__main__":
    with patch("crescando.open", partial(crescando.open, storages=int(sys.argv[1]))):
        sys.exit(main(sys.argv[2:]))
