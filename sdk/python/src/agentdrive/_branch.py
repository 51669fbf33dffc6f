"""Brings a drive's work into a git branch, with the steps and the reflog entries of `agentdrive drive branch`."""

import json
import os
import re
import subprocess
import tempfile
import warnings
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from ._cancel import raise_if_cancelled
from ._client import Client
from ._errors import BranchError
from ._json import Fields

_NO_COMMIT = "0" * 40
_MAX_HAVE = 20_000


@dataclass(frozen=True)
class Branch:
    name: str
    commit: str
    moved: bool
    """The branch was created or has advanced."""
    commits: int
    """How many commits neither the branch nor the clone's HEAD had before."""
    left_out: list[str]
    """What a branch cannot carry, such as a submodule's changes."""


class _Clone:
    """Runs the user's git in the user's repository."""

    def __init__(self, directory: Path) -> None:
        self.directory = directory
        self.directory /= self.git("rev-parse", "--show-cdup")  # index-pack finds no objects from a subdirectory

    def git(self, *args: str, stdin: IO[bytes] | int = subprocess.DEVNULL) -> str:
        done = subprocess.run(["git", *args], cwd=self.directory, stdin=stdin, capture_output=True)
        if done.returncode != 0:
            raise BranchError(f"git {args[0]} failed in {str(self.directory)!r}: {os.fsdecode(done.stderr).strip()!r}")
        return os.fsdecode(done.stdout).removesuffix("\n")

    def attempt(self, *args: str) -> str | None:
        with suppress(BranchError):
            return self.git(*args)
        return None

    def is_ancestor(self, old: str, commit: str) -> bool:
        return self.attempt("merge-base", "--is-ancestor", old, commit) is not None

    def commit(self, tree: str, message: str, parents: list[str]) -> str:
        known = self.attempt("var", "GIT_COMMITTER_IDENT")
        identity = [] if known else ["-c", "user.name=Agent Drive", "-c", "user.email=agentdrive@localhost"]
        return self.git(*identity, "commit-tree", "-m", message, tree, *(w for p in parents for w in ("-p", p)))

    def excludes(self) -> str:
        default = Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config", "git", "ignore")
        name = self.attempt("config", "--path", "core.excludesFile")
        file = default if name is None else self.directory / name
        return file.read_text("utf-8", "replace") if file.is_file() else ""


class BranchUpdate(_Clone):
    """Creates or advances one branch. It changes nothing else in the clone, except that it adds objects."""

    def __init__(self, directory: Path, name: str, drive: str) -> None:
        super().__init__(directory)
        self.name, self.ref, self.drive = name, f"refs/heads/{name}", drive
        if self.git("rev-parse", "--show-object-format") == "sha256":
            raise BranchError("repositories with SHA-256 names are not supported")
        if self.attempt("check-ref-format", "--branch", name) != name:
            raise self.refusal("has a name that git does not allow")
        self.tip = self.attempt("rev-parse", "--quiet", "--verify", self.ref) or ""
        log = self.tip and self.git("log", "--walk-reflogs", "--no-show-signature", "--format=%gs", self.ref, "--")
        record = re.search(r"^agentdrive: (\S+) (\w+) (\w+)$", log, re.MULTILINE)
        if self.tip and not record:
            raise self.refusal("exists, and Agent Drive did not make it")
        # The last update's drive, its commit of the drive's files, and the drive's HEAD at that time.
        self.source, self.last, self.last_head = record.groups() if record else ("", "", "")

    def refusal(self, why: str) -> BranchError:
        return BranchError(f"the branch {self.name!r} {why}; pass another name")

    def run(self, client: Client, url: str, path: str | None) -> Branch:
        found = self.fetch(client, url, path)
        commit = self.commit_of(found.text("head"), found.text("tree"))
        tip, old = self.with_users_commits(commit), self.tip or _NO_COMMIT
        count = int(self.git("rev-list", "--ignore-missing", "--count", tip, "--not", "HEAD", old, "--"))
        if tip != old:
            self.check_unused(tip)
            record = f"agentdrive: {found.text('source')} {commit} {found.text('head') or _NO_COMMIT}"
            self.git("update-ref", "--no-deref", "--create-reflog", "-m", record, self.ref, tip, old)
        for what in found.texts("leftOut"):  # a `with` block is about to delete the only copy
            warnings.warn(f"the branch {self.name} lacks {what}", stacklevel=3)
        return Branch(self.name, tip, tip != old, count, found.texts("leftOut"))

    def have(self) -> list[str]:
        lists = [
            "rev-list --ignore-missing --max-count=1000 HEAD --",
            "rev-list --max-count=3000 --all",
            "for-each-ref --count=4000 --format=%(objectname) refs/heads refs/stash refs/tags",
        ]
        if self.last:  # the files of the uncommitted work so far
            lists.append(f"rev-list --ignore-missing --objects --no-object-names {self.last} ^{self.last_head} --")
        return [name for command in lists for name in self.git(*command.split()).split()][:_MAX_HAVE]

    def fetch(self, client: Client, url: str, path: str | None) -> Fields:
        autocrlf = self.attempt("config", "core.autocrlf")
        body = {"path": path, "have": self.have(), "exclude": self.excludes(), "autocrlf": autocrlf}
        with tempfile.TemporaryFile() as reply:
            with client.stream("POST", url, body=body) as response:
                for chunk in response.iter_bytes():
                    raise_if_cancelled()
                    reply.write(chunk)
            reply.seek(0)
            line = reply.readline()
            found = Fields(json.loads(line))
            if not re.fullmatch(r"([0-9a-f]{40})? [0-9a-f]{40}", f"{found.text('head')} {found.text('tree')}"):
                raise BranchError(f"{url} did not answer with an export")
            if self.tip and found.text("source") != self.source:
                raise self.refusal("was made for another drive or directory")
            if found.number("objects"):
                os.lseek(reply.fileno(), len(line), os.SEEK_SET)  # readline has read ahead
                self.git("index-pack", "--stdin", "--strict", stdin=reply)
        return found

    def commit_of(self, head: str, tree: str) -> str:
        """Returns a commit of the drive's files that descends from both its HEAD and the last such commit."""
        parents = list(dict.fromkeys(filter(None, [self.last, head])))
        independent = self.git("merge-base", "--independent", *parents) if parents else ""
        parents = [parent for parent in parents if parent in independent]
        if len(parents) == 1 and self.git("rev-parse", parents[0] + "^{tree}") == tree:
            return parents[0]
        work = "Commits and uncommitted work" if len(parents) > 1 else "Uncommitted work"
        return self.commit(tree, f"{work} in {self.drive}", parents)

    def with_users_commits(self, commit: str) -> str:
        if self.tip == self.last or self.is_ancestor(self.tip, commit):
            return commit
        if not self.is_ancestor(self.last, self.tip):
            raise self.refusal("has been rebased, amended or reset since it was made")
        if commit == self.last:
            return self.tip
        tree = self.attempt("merge-tree", "--write-tree", self.tip, commit)
        if not tree:
            raise self.refusal("has commits of yours that conflict with the drive's work, or git is older than 2.38")
        return self.commit(tree, f"Merge {self.drive} into {self.name}", [self.tip, commit])

    def check_unused(self, tip: str) -> None:
        """Only the trial fetch finds a branch that is being rebased."""
        trees = self.git("worktree", "list", "--porcelain").split("\n")
        trial = ["-c", "protocol.file.allow=always", "fetch", "--dry-run", "--no-auto-gc", "--no-recurse-submodules"]
        if f"branch {self.ref}" in trees or (
            self.tip and "detached" in trees and self.attempt(*trial, ".", f"{tip}:{self.ref}") is None
        ):
            raise self.refusal("is checked out")
