"""What the calls return."""

from dataclasses import dataclass
from typing import Self

from ._json import Fields


@dataclass(frozen=True)
class Transfer:
    """The result of an upload or a download."""

    files: int
    bytes: int
    skipped: list[str]
    """Data directories of Agent Drive, which hold keys, and named pipes, sockets and devices."""


@dataclass(frozen=True)
class CommandResult:
    """An ended command. The sandbox keeps the last 4 MiB of each stream."""

    exit_code: int
    stdout: str
    stderr: str
    output: str
    """Both streams, in the order of their arrival."""
    timed_out: bool


@dataclass(frozen=True)
class Change:
    """A path that was added, removed, modified or renamed."""

    kind: str
    path: str
    old_path: str

    @classmethod
    def parse(cls, f: Fields) -> Self:
        return cls(f.text("kind"), f.text("path"), f.child("old").text("path"))


@dataclass(frozen=True)
class LogEntry:
    """One change in a drive's history."""

    id: str
    time: str
    author: str
    via: str
    op: str
    path: str
    old_path: str

    @classmethod
    def parse(cls, f: Fields) -> Self:
        return cls(*map(f.text, ("id", "time", "author", "via", "op", "path", "oldPath")))


@dataclass(frozen=True)
class Conflict:
    """A path that both sides have changed, with the kind of each change."""

    path: str
    ours: str
    theirs: str

    @classmethod
    def parse(cls, f: Fields) -> Self:
        return cls(f.text("path"), f.text("ours"), f.text("theirs"))


@dataclass(frozen=True)
class MergeResult:
    """The result of a merge or an undo. Each list has at most 500 items."""

    applied: bool
    added: int
    modified: int
    removed: int
    conflicts: list[Conflict]
    """The conflicts that `prefer` has decided."""
    left_out_git_programs: list[str]
    """Hooks and settings that can make git run a program, and were not merged."""
    git_programs: list[str]
    """Such changes that were merged."""
    kept_refs: list[str]
    """New git refs, with the commits of branches that both sides have changed."""
    skipped: list[str]
    """Lock files, logs and caches whose changes were not taken."""
    warning: str

    @classmethod
    def parse(cls, f: Fields) -> Self:
        return cls(
            applied=f.flag("applied"),
            added=f.number("added"),
            modified=f.number("modified"),
            removed=f.number("removed"),
            conflicts=[Conflict.parse(c) for c in f.children("conflicts")],
            left_out_git_programs=f.texts("leftOutGitPrograms"),
            git_programs=f.texts("gitPrograms"),
            kept_refs=[ref.text("as") for ref in f.children("keptRefs")],
            skipped=list(dict.fromkeys(f.texts("skipped") + f.texts("keptCaches"))),
            warning=f.text("warning"),
        )
