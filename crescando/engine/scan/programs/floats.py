"""Translate the arguments of the sums behind variances and covariances, without calls of the evaluator."""

from collections.abc import Sequence

import numpy as np

from crescando.compute import kernels
from crescando.compute.kernels import program_format as ops
from crescando.compute.kernels.products import multiply_exactly
from crescando.compute.statement.shape import Apply, Term
from crescando.engine.plan import flattened
from crescando.engine.scan.programs.assembler import Assembler
from crescando.engine.scan.programs.parts import Operand, plain_operand
from crescando.engine.scan.programs.scans import ProgramScan
from crescando.schema import DataType

PRODUCTS = "*", "product_error"
"""The operators of the results of `exact_product`."""


def tested_for_null(term: Term) -> Sequence[Term]:
    """Return x and y for a float ``CASE WHEN x IS NOT NULL AND y IS NOT NULL THEN x ELSE ... END``."""
    match term:
        case Apply("case", (condition, branch, _), DataType.FLOAT64):
            tested = []
            for each in flattened([condition], "and"):
                match each:
                    case Apply("not", (Apply("is_null", (operand,)),)):
                        tested.append(operand)
                    case _:
                        return []
            is_cast = isinstance(branch, Apply) and branch.op == "cast" and branch.args[0] in tested
            return tested if is_cast or branch in tested else []
    return []


def exact_product(assembler: Assembler, term: Apply, a: Operand, b: Operand) -> list[Operand]:
    """Return both `PRODUCTS` of two floats."""
    results, valid = (assembler.scratch(), assembler.scratch()), assembler.both(a.valid, b.valid)
    assembler.emit(ops.CALL, a.numbers, b.numbers, *results, handler=_multiply, subject=(term,))
    return [plain_operand(each, valid, term.type) for each in results]


def _multiply(scan: ProgramScan) -> None:
    _, *registers = (each.view(np.float64) for each in scan.registers())
    kernels.selected(multiply_exactly)(*registers)
    scan.skip()
