"""What both sides of libgodwit raise."""


class GodwitError(Exception):
    """A call of libgodwit failed; `code` is its error number."""

    def __init__(self, code: int, text: str) -> None:
        super().__init__(text)
        self.code = code

    def __reduce__(self) -> tuple[type, tuple[int, str]]:
        """Trainers send exceptions from process to process."""
        return GodwitError, (self.code, str(self))
