"""Drives and their forks."""

import os
import posixpath
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Literal, Protocol, Self

from ._branch import Branch, BranchUpdate
from ._client import Client, Query
from ._download import extract
from ._errors import ConflictError, NotFoundError
from ._json import Fields, Json, listed
from ._overlay import AtEnd, Overlay
from ._resource import TEMPORARY, Resource, unique_name
from ._results import Change, CommandResult, LogEntry, MergeResult, Transfer
from ._sandbox import Sandbox
from ._upload import Archive

Side = Literal["ours", "theirs"]


class Named(Protocol):
    """A Drive or an AsyncDrive."""

    @property
    def name(self) -> str: ...


class Drive(Resource):
    """A drive or a fork. Get one from `Drive.temporary`, `Drive.open` or `fork`."""

    def __init__(self, client: Client, name: str) -> None:
        super().__init__(client, "drives", name)
        self.mount_path = "/work"
        """Where sandboxes mount the drive. An upload to / sets it to the local directory, and forks inherit it."""

    @classmethod
    def temporary(cls, prefix: str = "tmp", *, client: Client | None = None) -> Self:
        """Creates a drive with a unique name, which is deleted when it is closed."""
        drive = cls(client or Client.from_environment(), unique_name(prefix))
        with drive._creating(None):
            drive._create(TEMPORARY)
        return drive

    @classmethod
    def open(cls, name: str, *, create: bool = False, client: Client | None = None) -> Self:
        """Returns a drive that stays when it is closed. With `create`, a missing drive is created."""
        drive = cls(client or Client.from_environment(), name)
        try:
            drive.client.call("GET", drive._url)
        except NotFoundError:
            if not create:
                raise
            with suppress(ConflictError):  # another program was faster
                drive._create({})
        return drive

    def _exists(self) -> bool:
        with suppress(NotFoundError):
            self.client.call("GET", self._url)
            return True
        return False

    def _create(self, labels: Mapping[str, str]) -> None:
        self.client.call("POST", f"{self.client.url}/drives", body={"metadata": {"name": self.name, "labels": labels}})
        self.keep_history("7d")

    def fork(self, prefix: str = "", *, ttl: str = "7d") -> Self:
        """Creates a fork with a unique name. It is deleted when it is closed, or else after `ttl`."""
        body: dict[str, Json] = {"ttl": ttl, "labels": TEMPORARY}
        return self._new_fork(
            prefix, lambda name: self.client.call("POST", f"{self._url}/fork", body={**body, "targetName": name})
        )

    def _new_fork(self, prefix: str, create: Callable[[str], object]) -> Self:
        fork = type(self)(self.client, unique_name(prefix or self.name))
        fork.mount_path = self.mount_path
        with fork._creating(self):
            create(fork.name)
            fork.keep_history("7d")
        return fork

    def keep(self) -> None:
        """Makes a temporary drive or a fork permanent."""
        now = self.client.call("GET", self._url)
        labels = now.child("metadata").child("labels")
        others = {name: labels.text(name) for name in labels.names() if name not in TEMPORARY}
        ttl = "never" if now.text("expiresAt") else None
        self.client.call("PUT", self._url, body={"metadata": {"labels": others}, "spec": {"ttl": ttl}})
        self._temporary = False

    def delete(self) -> None:
        """Closes the drive and deletes it, even if it is permanent."""
        self._temporary = True
        self.close()

    def keep_history(self, duration: str) -> None:
        """Sets how far back `log` and `undo` reach. "0" deletes the history."""
        self.client.call("PUT", f"{self._url}/retention", body={"keep": duration})

    def upload(
        self,
        directory: str | os.PathLike[str],
        path: str = "/",
        *,
        gitignore: bool = False,
        exclude: Sequence[str] = (),
        force: bool = False,
    ) -> Transfer:
        """Copies the contents of a local directory to `path`, and deletes nothing.

        `exclude` has paths below the directory. Without `force`, a .git that the drive already has is a ConflictError.
        """
        root = Path(directory).resolve()
        archive = Archive(root, listed(exclude), gitignore)
        reply = self.client.call(
            "PUT", f"{self._url}/archive", query={"path": path, "force": force}, body=archive.chunks()
        )
        if path.strip("/.") == "":
            self.mount_path = str(root)
        return Transfer(reply.number("files"), reply.number("bytes"), archive.skipped)

    def download(self, directory: str | os.PathLike[str], path: str = "/", *, force: bool = False) -> Transfer:
        """Copies the contents of `path` into a local directory, and deletes nothing.

        Without `force`, a .git that both sides have is a ConflictError.
        """
        with self.client.stream("GET", f"{self._url}/archive", query={"path": path}) as response:
            return extract(response.iter_bytes(), Path(directory), force)

    def sandbox(self, *, path: str | None = None, image: str | None = None, memory: int | None = None) -> Sandbox:
        """Starts a sandbox with the drive at `path`, by default `mount_path`. `memory` is in MiB."""
        return Sandbox(self.client, self, path or self.mount_path, {"image": image, "memory": memory}, {})

    def overlay(
        self,
        *,
        path: str | None = None,
        image: str | None = None,
        memory: int | None = None,
        snapshot: str | None = None,
        size: str | None = None,
        warm: bool = False,
        commit_at_end: AtEnd | None = None,
        ttl: str = "7d",
    ) -> Overlay:
        """Starts a sandbox whose changes to the drive, or to its `snapshot`, stay on the host until a commit.

        `size` limits the changes, such as "20GiB". `ttl` is the lifetime of the forks of all commits.
        """
        path = posixpath.join("/", path or self.mount_path)
        labels = {
            "agentdrive-overlay": f"{self.name}@{snapshot}={path}" if snapshot else f"{self.name}={path}",
            "agentdrive-overlay-warm": str(warm).lower(),
            "agentdrive-overlay-commit": commit_at_end or "false",
            "agentdrive-overlay-keep": ttl,
        }
        if size:
            labels["agentdrive-overlay-size"] = size
        return Overlay(self, path, {"image": image, "memory": memory}, labels, ttl)

    def run(
        self, command: str, *, env: Mapping[str, str] | None = None, timeout: float | None = None, check: bool = True
    ) -> CommandResult:
        """Runs one command in a new sandbox of the default image. See `Sandbox.run`."""
        with self.sandbox() as sandbox:
            return sandbox.run(command, env=env, timeout=timeout, check=check)

    def diff(self, *, path: str | None = None, gitignore: bool = False, exclude: Sequence[str] = ()) -> list[Change]:
        """Lists what a fork has changed since it was made or last merged. `exclude` has lines of a .gitignore."""
        query: Query = {"path": path, "gitignore": gitignore, "exclude": listed(exclude)}
        return [Change.parse(change) for change in self._pages("diff", "changes", query)]

    def patch(self, *, path: str | None = None, gitignore: bool = False, exclude: Sequence[str] = ()) -> str:
        """Returns the changes of `diff` as a patch. Bytes that are not UTF-8 are replaced."""
        query: Query = {"path": path, "gitignore": gitignore, "exclude": listed(exclude)}
        with self.client.stream("GET", f"{self._url}/diff.patch", query=query) as response:
            return response.read().decode(errors="replace")

    def merge(
        self,
        *,
        prefer: Side | None = None,
        path: str | None = None,
        gitignore: bool = False,
        exclude: Sequence[str] = (),
        git_programs: bool = False,
        dry_run: bool = False,
    ) -> MergeResult:
        """Applies a fork's changes to its parent, which is "ours". Raises MergeConflictError unless `prefer` decides.

        Hooks and settings that can make git run a program are left out, unless `git_programs` is true.
        """
        body: dict[str, Json] = {
            "prefer": prefer,
            "path": path,
            "gitignore": gitignore,
            "exclude": listed(exclude),
            "excludeGitPrograms": not git_programs,
            "dryRun": dry_run,
        }
        return MergeResult.parse(self.client.call("POST", f"{self._url}/merge", body=body))

    def branch(
        self, repository: str | os.PathLike[str] = ".", name: str | None = None, *, path: str | None = None
    ) -> Branch:
        """Creates or advances a branch of a local clone, with the drive's commits and its uncommitted work.

        The default name is agentdrive/ and the drive's name. `path` is the repository's directory on the drive.
        """
        update = BranchUpdate(Path(repository), name or f"agentdrive/{self.name}", self.name)
        return update.run(self.client, f"{self._url}/git-export", path)

    def undo(
        self,
        by: str | Named,
        *,
        since: str | None = None,
        path: str | None = None,
        prefer: Side | None = None,
        dry_run: bool = False,
    ) -> MergeResult:
        """Takes back the merges of a fork, or the changes of an author or a `via` in the log. Other work stays."""
        body: dict[str, Json] = {"by": _author(by), "since": since, "path": path, "prefer": prefer, "dryRun": dry_run}
        return MergeResult.parse(self.client.call("POST", f"{self._url}/undo", body=body))

    def log(
        self, *, by: str | Named | None = None, since: str | None = None, path: str | None = None, limit: int = 100
    ) -> list[LogEntry]:
        """Lists who changed what, newest first."""
        entries = self._pages("log", "entries", {"by": _author(by), "since": since, "path": path})
        return [LogEntry.parse(entry) for entry in islice(entries, limit)]

    def _pages(self, route: str, field: str, query: Query) -> Iterator[Fields]:
        cursor = None
        while cursor != "":
            page = self.client.call("GET", f"{self._url}/{route}", query={**query, "cursor": cursor})
            yield from page.children(field)
            cursor = page.text("nextCursor")


def _author(by: str | Named | None) -> str | None:
    return by if by is None or isinstance(by, str) else f"merge/{by.name}"
