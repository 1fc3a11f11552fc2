"""The error that conformance tests raise."""


class ConformanceError(AssertionError):
    """An implementation violates the contract of its interface.

    Parameters
    ----------
    rule : str
        The name of the violated rule.
    text : str
        A description of the violation.
    where : str
        The seed, step and message that reproduce it.
    """

    def __init__(self, rule: str, text: str, where: str = "") -> None:
        super().__init__(rule, text, where)
        self.rule = rule
        self.text = text
        self.where = where

    def __str__(self) -> str:
        at = f" ({self.where})" if self.where else ""
        return f"{self.rule}: {self.text}{at}"
