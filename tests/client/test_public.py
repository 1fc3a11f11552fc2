"""What ``import crescando`` gives, and what it does not load."""

import doctest
import importlib
import subprocess
import sys

import pytest

import crescando

MODULES = (
    "crescando.cluster.session.store",
    "crescando.client.table",
    "crescando.client.bulk.load",
    "crescando.expressions.expression",
    "crescando.expressions.functions",
    "crescando.expressions.parser",
)


def test_every_public_name_exists() -> None:
    for name in crescando.__all__:
        if name != "open":
            assert getattr(crescando, name) is not None
    with pytest.raises(AttributeError):
        crescando.opne  # noqa: B018


@pytest.mark.slow
def test_extras_are_loaded_only_when_needed() -> None:
    program = (
        "import sys, crescando\n"
        "from crescando import col, agg, functions, schema_from\n"
        "schema_from('t', {'k': [1]}, primary_key='k')\n"
        "print(sorted({'pandas', 'pyarrow', 'polars'} & set(sys.modules)))"
    )
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=True
    )

    assert done.stdout.strip() == "[]"


@pytest.mark.parametrize("name", MODULES)
def test_examples_in_docstrings_run(name: str) -> None:
    failed, tried = doctest.testmod(importlib.import_module(name))

    assert tried > 0
    assert failed == 0


@pytest.mark.slow
def test_the_package_and_its_pytest_plugin_load_no_layer() -> None:
    program = (
        "import sys, crescando.testing.plugin\n"
        "print(sum(name.startswith('crescando.') for name in sys.modules))\n"
        "print(set(crescando.__all__) <= set(dir(crescando)))\n"
        "print(crescando.schema.DataType is crescando.DataType)"
    )
    done = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, timeout=60, check=True
    )
    n_modules, *checks = done.stdout.split()

    assert int(n_modules) < 10
    assert checks == ["True", "True"]
