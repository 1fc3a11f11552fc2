"""Approximates a pattern by chains of steps, which `expressions.patterns.Automata` matches many at a time.

Every string that contains a match is accepted by one of the chains. For sequences of ASCII classes, literals
and anchors with few alternatives the converse holds too, and RE2 is not needed.
"""

from crescando.compute.expressions.patterns import ANY_BYTE, ANY_CHARACTER, STEPS_MAX, Chain
from crescando.compute.regex.classes import LAST
from crescando.compute.regex.syntax import Characters, Constraint, Group, Node, Repeat

CHAINS_MAX = 8

_ASCII = (1 << 0x80) - 1
_Path = list[tuple[int | None, int] | str]
"""Steps and kinds of constraints. A step without entering bytes is a loop that can be skipped."""

_ANYTHING: _Path = [(None, ANY_BYTE)]


class Approximation:
    """The `chains` of a pattern, and whether they accept only its matches."""

    def __init__(self, tree: Node) -> None:
        self.is_exact = True
        self.chains = list(map(self._chain, self._paths(tree)))

    def _anything(self) -> list[_Path]:
        self.is_exact = False
        return [_ANYTHING]

    def _paths(self, node: Node) -> list[_Path]:
        if isinstance(node, Constraint):
            return [[node.kind]]
        if isinstance(node, Group):
            paths = [x for each in node.branches for x in self._joined(list(map(self._paths, each)))]
            return paths if len(paths) <= CHAINS_MAX else self._anything()
        if isinstance(node, Repeat):
            return self._repeated(node)
        if node.ranges and (point := node.ranges[0][0]) == node.ranges[-1][1]:
            return [[(1 << byte, 0) for byte in chr(point).encode(errors="surrogatepass")]]
        return [[self._step(node)]]

    def _step(self, node: Characters) -> tuple[int, int]:
        enters = sum((2 << min(high, 0x7F)) - (1 << low) for low, high in node.ranges if low < 0x80)
        if not node.ranges or node.ranges[-1][1] < 0x80:
            return enters, 0
        self.is_exact &= node.ranges[-1][0] <= 0x80 and node.ranges[-1][1] == LAST
        return enters | ANY_CHARACTER[0] & ~_ASCII, ANY_CHARACTER[1]

    def _repeated(self, node: Repeat) -> list[_Path]:
        once, rest = self._paths(node.atom), list[_Path]()
        if node.high is not None and node.high - node.low < CHAINS_MAX:
            rest += [x for n in range(node.high - node.low + 1) for x in self._joined([once] * n)]
        elif isinstance(node.atom, Characters):
            self.is_exact &= node.high is None
            rest.append([(None, sum(self._step(node.atom)))])
        return self._joined([*[once] * node.low, rest or self._anything()])

    def _joined(self, parts: list[list[_Path]]) -> list[_Path]:
        paths: list[_Path] = [[]]
        for part in parts:
            first, *others = part if len(paths) * len(part) <= CHAINS_MAX else self._anything()
            more = [path + each for path in paths for each in others]
            for path in paths:
                path += first
            paths += more
        return paths

    def _chain(self, path: _Path) -> Chain:
        path = path[1:] if path[:1] == ["A"] else _ANYTHING + path
        path = path[:-1] if path[-1:] == ["Z"] else path + _ANYTHING
        chain = [(0, 0)]
        for step in path:
            if isinstance(step, str):
                self.is_exact = False
            elif step[0] is not None:
                chain.append((step[0], step[1]))
            else:
                enters, stays = chain[-1]
                # Two loops in one state lose their order.
                self.is_exact &= stays == ANY_CHARACTER[1] or stays | step[1] in (stays, step[1])
                chain[-1] = enters, stays | step[1]
        if len(chain) <= STEPS_MAX:
            return chain
        self.is_exact = False
        # The ends of paths and addresses differ more than their beginnings.
        return [(0, ANY_BYTE), *chain[1 - STEPS_MAX :]]
