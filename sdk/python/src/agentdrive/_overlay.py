"""Sandboxes whose changes are private until a commit."""

import warnings
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Literal

from ._errors import AgentDriveError
from ._json import Fields, Json, listed
from ._sandbox import Sandbox

if TYPE_CHECKING:
    from ._drive import Drive

type AtEnd = Literal["all", "gitignore"]


class Overlay(Sandbox):
    """A sandbox with an overlay of a drive at `path`. Get one from `Drive.overlay`."""

    commit_to: str | None = None
    """The name of the fork that gets the changes at the end, if `commit_at_end` asks for one."""

    def __init__(
        self, drive: Drive, path: str, runtime: Mapping[str, Json], labels: Mapping[str, str], ttl: str
    ) -> None:
        self._drive, self._ttl = drive, ttl
        self._fork: Drive | None = None
        self._discarding = False
        super().__init__(drive.client, drive, path, runtime, labels)

    def _attach(self, drive: str, created: Fields) -> None:
        overlay = created.child("overlay")
        if not overlay.text("mountPath"):
            raise AgentDriveError("the control plane is too old for overlays; use a fork, or upgrade the cluster")
        self.commit_to = overlay.text("commitTo") or None

    def commit(
        self,
        prefix: str = "",
        *,
        path: str | None = None,
        gitignore: bool = False,
        exclude: Sequence[str] = (),
        git_programs: bool = True,
    ) -> Drive:
        """Writes the changes into a fork, which is closed with the drive. The filters are those of `Drive.merge`.

        A later commit advances that fork, unless the fork was deleted or `prefix` asks for a new one.
        """
        filters: dict[str, Json] = {
            "path": path,
            "gitignore": gitignore,
            "exclude": listed(exclude),
            "excludeGitPrograms": not git_programs,
        }

        def send(target: Mapping[str, Json]) -> None:
            self.client.call("POST", f"{self._url}/commit", body={**filters, **target})

        with self._changing:
            if prefix or not self._fork or not self._fork._exists():
                self._fork = self._drive._new_fork(prefix, lambda name: send({"as": name, "ttl": self._ttl}))
                self._fork.mount_path = self.path
            else:
                send({"as": self._fork.name})
            return self._fork

    def discard(self) -> None:
        """Closes the sandbox and gives up its uncommitted changes, without a warning or the commit at its end."""
        self._discarding = True
        self.close()

    def _delete(self) -> None:
        deleted = self.client.call("DELETE", self._url, query={"discardOverlay": self._discarding})
        if deleted.child("overlay").flag("discarded") and not self._discarding:
            warnings.warn(f"discarded the uncommitted changes of sandbox {self.name} in {self.path}", stacklevel=1)
