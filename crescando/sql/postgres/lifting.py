"""Decides which literals of a bound tree parameters can replace, so that statements share one plan.

A literal in a condition, a limit or a stored value is always *lifted*. One elsewhere is lifted only if it is
a time, is an integer that a WITH query only names, or has been seen to vary, because planners can use its
value. All such literals with one spelling then share their parameters, so that an output still matches its
copy in GROUP BY.

Translation code that reads a literal must record that: ``pinned`` for its value, or ``inspected`` for a
property of it. If a shared plan fails, the statement is bound as written, so that the error quotes it.
"""

from collections.abc import Mapping, Sequence, Set

from crescando.catalog import sequences
from crescando.schema import DataType
from crescando.sql.aggregates import SIGNATURES
from crescando.sql.postgres.bound_values import Inputs, is_draw
from crescando.sql.postgres.literals import cast_node
from crescando.sql.tree import COMPARISONS, QUERIES, WRITES, Node

_CONDITIONS = ("where", "on", "limit", "offset")
_COMPARING = frozenset({"between", "nullsafeeq", "nullsafeneq", *COMPARISONS})
_TYPING = _COMPARING | {"cast", "in"}
"""The nodes whose own type does not depend on that of a parameter directly below them."""
_KEEPING_OUTPUTS = WRITES | {"rollup", "cube", "groupingsets", "routine"}
_NOTED = _KEEPING_OUTPUTS | {"function", "frame", "eq", "exists", "cte"}
_OWN_TYPES: dict[type, DataType] = {int: DataType.INT64, str: DataType.STRING}


def constant_in(node: Node) -> tuple[object, DataType | None]:
    """Return the value of a rendered slot, or None if it is no constant, and the type that it is cast to."""
    if node.key == "literal":
        return node.value, None
    if node.key == "cast" and node.this.key == "literal":
        return node.this.value, node.args["to"].value
    return None, None


def _is_computed_key(equality: Node) -> bool:
    """Return whether it compares expressions of different tables. A join key cannot have a parameter."""

    def qualifiers(side: Node) -> set[str]:
        return {each.table for each in side.walk(lambda x: x.key in QUERIES) if each.key == "column"}

    if {equality.this.key, equality.expression.key} <= {"column", "slot"}:
        return False  # It has no literal, or is a filter.
    left, right = qualifiers(equality.this), qualifiers(equality.expression)
    return bool(left and right) and left != right


class Places:
    """Where the literals of a tree occur. A literal is identified by its offset in the statement.

    Attributes
    ----------
    slots : dict
        The slots of each literal.
    always : set
        The literals that are lifted whether or not they vary.
    """

    def __init__(self, tree: Node, rendered: Mapping[Node, Node], inputs: Inputs, is_locking: bool) -> None:
        self._rendered, self._compared, self._positions = rendered, inputs.compared, inputs.positions
        self._parents: dict[Node, set[Node]] = {}
        self._fixed, self._in_outputs = {-1, *inputs.pinned}, set(inputs.compared)
        self._keeps_outputs = is_locking
        self._settings = set[int]()
        """The integers of WITH queries without tables, in which reports declare their parameters."""
        self._visit(tree)
        if self._keeps_outputs:
            self._fixed |= self._in_outputs
        self.slots: dict[int, list[Node]] = {}
        self._optional = set(self._in_outputs)
        for slot, node in rendered.items():
            self.slots.setdefault(slot.start, []).append(slot)
            value, kind = constant_in(node)
            if value is None or (self._needs_cast(slot) and type(value) not in _OWN_TYPES):
                self._fixed.add(slot.start)
            elif kind is not None and not (kind.is_integer and self._is_compared(slot)):
                self._optional.add(slot.start)
        self.always = self.slots.keys() - self._fixed - self._optional

    def _visit(self, tree: Node) -> None:
        pending = [(tree, False)]
        while pending:
            node, is_condition = pending.pop()
            if node.key in _NOTED:
                self._note(node)
            for name, value in node.args.items():
                if node.key in WRITES:
                    is_condition = name != "returning"
                elif node.key in ("select", "join"):
                    is_condition = name in _CONDITIONS
                for child in value if type(value) is list else (value,):
                    if type(child) is not Node or child.key in ("column", "identifier"):
                        continue
                    if child.key != "slot":
                        pending.append((child, is_condition))
                        continue
                    self._parents.setdefault(child, set()).add(node)
                    if not is_condition:
                        self._in_outputs.add(child.start)

    def _note(self, node: Node) -> None:
        """Record the literals whose values a planner reads, and what makes copies of outputs significant."""
        if node.key == "function":
            self._keeps_outputs |= is_draw(node) or node.this in sequences.FUNCTIONS
            if node.this in SIGNATURES:
                self._fixed.update(each.start for each in node.expressions if each.key == "slot")
        elif node.key in _KEEPING_OUTPUTS:
            self._keeps_outputs = True
        elif node.key == "frame" or (node.key == "eq" and _is_computed_key(node)):
            self._fixed.update(each.start for each in node.parts())
        elif node.key == "exists":
            for part in filter(None, (node.this.args.get("limit"), *node.this.expressions)):
                self._fixed.update(each.start for each in part.parts())
        elif node.key == "cte" and node.this.key == "select" and not node.this.args.get("from_"):
            for output in node.this.expressions:
                slot = output.this if output.key == "alias" else output
                if slot.key == "slot" and type(constant_in(self._rendered[slot])[0]) is int:
                    self._settings.add(slot.start)

    def _is_compared(self, slot: Node) -> bool:
        """A quoted integer in a comparison is as likely to vary as a bare one."""
        return all(each.key in _COMPARING for each in self._parents[slot])

    def _needs_cast(self, slot: Node) -> bool:
        """A planner merges a subquery only if the types of its outputs do not depend on parameters."""
        is_bare = slot.start in self._in_outputs and self._rendered[slot].key == "literal"
        return is_bare and any(each.key not in _TYPING for each in self._parents[slot])

    def varying(self, spellings: Mapping[int, str], changed: Set[int]) -> set[int]:
        """Return the further literals to lift, of those in `spellings`, after some have `changed`."""
        candidates = (self._optional - self._fixed) & spellings.keys()
        # The translation may have replaced a literal by an equal one that cannot be lifted.
        if not self._compared <= spellings.keys():
            candidates -= self._in_outputs
        kept = {spellings[each] for each in spellings.keys() - candidates - self.always - self._positions}
        wanted = {spellings[each] for each in candidates & {*changed, *self._settings}} - kept
        return {each for each in candidates if spellings[each] in wanted}

    def is_list(self, literals: Sequence[int]) -> bool:
        """Return whether literals are used only as the whole list of one IN, which a parameter can be."""
        if not self.always.issuperset(literals):
            return False
        slots = [slot for each in literals for slot in self.slots[each]]
        parent, *others = {parent for each in slots for parent in self._parents[each]}
        return not others and parent.key == "in" and parent.expressions == slots

    def parameter(self, slot: Node, key: int) -> Node:
        """Return the expression that replaces a lifted slot."""
        value, kind = constant_in(self._rendered[slot])
        if self._needs_cast(slot):
            kind = _OWN_TYPES[type(value)]
        node = Node("placeholder", slot.start, key)
        return node if kind is None else cast_node(node, kind)
