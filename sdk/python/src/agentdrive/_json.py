"""Typed access to the API's JSON."""

from collections.abc import Mapping, Sequence

type Json = str | int | float | bool | Sequence[Json] | Mapping[str, Json] | None


class Fields:
    """A JSON object. The API leaves out empty fields, so a missing field has its zero value."""

    def __init__(self, value: object) -> None:
        self._values: Mapping[str, object] = value if isinstance(value, dict) else {}

    def text(self, name: str) -> str:
        value = self._values.get(name)
        return value if isinstance(value, str) else ""

    def number(self, name: str) -> int:
        value = self._values.get(name)
        return value if isinstance(value, int) else 0

    def flag(self, name: str) -> bool:
        return self._values.get(name) is True

    def child(self, name: str) -> Fields:
        return Fields(self._values.get(name))

    def children(self, name: str) -> list[Fields]:
        return [Fields(item) for item in self._items(name)]

    def texts(self, name: str) -> list[str]:
        return [str(item) for item in self._items(name)]

    def names(self) -> list[str]:
        return list(self._values)

    def _items(self, name: str) -> list[object]:
        value = self._values.get(name)
        return value if isinstance(value, list) else []


def listed(values: Sequence[str]) -> list[str]:
    """A string is a sequence too, but nobody means its letters."""
    return [values] if isinstance(values, str) else list(values)
