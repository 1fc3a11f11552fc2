"""Print the instructions of a scan, from the words that the kernel executes."""

from collections.abc import Callable, Iterator

from crescando.compute.kernels import program_format as ops
from crescando.engine.scan.programs.instructions import SIGNATURES
from crescando.engine.scan.programs.scans import Code, Subject


def instructions(code: Code) -> Iterator[tuple[int, list[int]]]:
    """Yield the position and the words of each instruction."""
    words = code.template[code.template.item(ops.CODE) :].tolist()
    position = 0
    while position < code.template.item(ops.CODE_WORDS):
        end = position + words[position + ops.LENGTH]
        yield position, words[position:end]
        position = end


def disassemble(code: Code, describe: Callable[[Subject], str]) -> Iterator[str]:
    """Yield a line for each instruction, with its subject as a comment."""
    for position, words in instructions(code):
        signature = SIGNATURES[words[ops.OPERATION]]
        target = f"r{words[ops.TARGET]} =" if signature.has_result else ""
        line = f"{position:>3} {target:>5} {' '.join([signature.name, *_operands(words)])}"
        yield f"{line}  -- {describe(code.subjects[position])}" if position in code.subjects else line


def _operands(words: list[int]) -> Iterator[str]:
    signature = SIGNATURES[words[ops.OPERATION]]
    registers = [f"r{each}" for each in words[ops.INPUTS :]]
    for index, name in enumerate(signature.inputs):
        if name.startswith("*"):
            yield f"{name[1:]}=({', '.join(registers[index:])})"
        elif index < len(registers):
            yield f"{name}={registers[index]}"
    for name, value in zip(signature.immediates, words[ops.X : ops.INPUTS], strict=False):
        if name.startswith("@"):
            if value:  # No instruction uses the first slot, so 0 means none.
                yield f"{name[1:]}=@{value}"
        elif name.startswith("is_"):
            if value:
                yield name
        elif name:
            yield f"{name}={value}"
