"""Who deletes what."""

import re
import secrets
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import Self
from urllib.parse import quote

from ._client import Client
from ._errors import AgentDriveError, NotFoundError

TEMPORARY = {"agentdrive-temporary": "true"}
"""The label that finds what a killed program has left."""


def unique_name(prefix: str) -> str:
    """Returns a valid name for a drive or a sandbox that no earlier run has taken."""
    words = re.findall("[a-z0-9]+", prefix.lower())
    return f"{'-'.join(words)[:40].rstrip('-') or 'tmp'}-{secrets.token_hex(4)}"


class Resource:
    """A drive or a sandbox. Closing it also closes the forks and sandboxes that were made through it."""

    def __init__(self, client: Client, collection: str, name: str) -> None:
        if not name.strip("."):
            raise AgentDriveError(f"{name!r} is not a valid name")
        self.client = client
        self.name = name
        self._url = f"{client.url}/{collection}/{quote(name, safe='@')}"
        self._temporary = False
        self._owner: Resource | None = None
        self._owned: list[Resource] = []
        self._changing = threading.RLock()  # gather fails, and so closes, while other creations are under way

    def __repr__(self) -> str:
        return f"<{type(self).__name__} {self.name}>"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Deletes what is temporary. It goes on after an error, and can be repeated."""
        with self._changing, ExitStack() as steps:
            steps.callback(self._delete_if_temporary)
            for resource in list(self._owned):
                steps.callback(resource.close)

    def _delete_if_temporary(self) -> None:
        if not self._temporary:
            return
        with suppress(NotFoundError):
            self._delete()
        self._temporary = False
        if self._owner and not self._owned:
            self._owner._owned.remove(self)
            self._owner = None

    def _delete(self) -> None:
        self.client.call("DELETE", self._url)

    @contextmanager
    def _creating(self, owner: Resource | None) -> Iterator[None]:
        """Surrounds the creation of a temporary resource. Even a failed request may have created it."""
        with self._changing:
            self._temporary, self._owner = True, owner
            if owner:
                owner._owned.append(self)
            try:
                yield
            except BaseException:
                with suppress(AgentDriveError):  # the first error matters more
                    self.close()
                raise
