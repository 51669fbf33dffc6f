"""Turns a local directory into a tar stream."""

import os
import stat
import subprocess
import tarfile
from collections.abc import Iterable, Iterator
from decimal import Decimal
from pathlib import Path

from ._cancel import raise_if_cancelled
from ._datadir import in_data_dir, is_data_dir
from ._errors import AgentDriveError

_CHUNK = 256 << 10


class Archive:
    """One pass over a directory. It follows no symbolic link."""

    def __init__(self, root: Path, exclude: Iterable[str], gitignore: bool) -> None:
        if not root.is_dir():
            raise AgentDriveError(f"{str(root)!r} is not a directory")
        if in_data_dir(root):
            raise AgentDriveError(f"{str(root)!r} belongs to a data directory of Agent Drive, which holds keys")
        self.skipped: list[str] = []
        self._root = root
        self._gitignore = gitignore
        self._excluded = {root / name.lstrip("/") for name in exclude}
        self._linked: dict[tuple[int, int], str] = {}
        if gitignore:
            self._exclude_ignored(root)
        if root in self._excluded:
            raise AgentDriveError(f"all of {str(root)!r} is ignored or excluded; upload it without that option")

    def chunks(self) -> Iterator[bytes]:
        chunk = bytearray()
        for piece in self._directory(self._root, ""):
            chunk += piece
            if len(chunk) >= _CHUNK:
                raise_if_cancelled()
                yield bytes(chunk)
                chunk.clear()
        yield bytes(chunk) + bytes(2 * tarfile.BLOCKSIZE)

    def _exclude_ignored(self, directory: Path) -> None:
        command = ["git", "ls-files", "-z", "--others", "--ignored", "--exclude-standard", "--directory"]
        git = subprocess.run(command, cwd=directory, capture_output=True)
        if git.returncode != 0:
            raise AgentDriveError(
                f"gitignore needs a repository at {str(directory)!r}: {os.fsdecode(git.stderr).strip()}"
            )
        self._excluded.update(directory / os.fsdecode(name) for name in git.stdout.split(b"\0") if name)

    def _directory(self, directory: Path, prefix: str) -> Iterator[bytes]:
        # .git comes first, so that the server refuses an existing repository before it replaces any file there.
        names = sorted(os.listdir(directory), key=lambda name: (name != ".git", name))
        if self._gitignore and prefix and ".git" in names:  # git does not look into another repository
            self._exclude_ignored(directory)
        for name in names:
            if (path := directory / name) not in self._excluded:
                yield from self._entry(path, prefix + name)

    def _entry(self, path: Path, name: str) -> Iterator[bytes]:
        info = path.lstat()
        if stat.S_ISDIR(info.st_mode) and not is_data_dir(path):
            yield _header(name, info, tarfile.DIRTYPE)
            yield from self._directory(path, name + "/")
        elif stat.S_ISLNK(info.st_mode):
            yield _header(name, info, tarfile.SYMTYPE, os.readlink(path))
        elif not stat.S_ISREG(info.st_mode):
            self.skipped.append(name)
        elif info.st_nlink > 1 and (first := self._linked.setdefault((info.st_dev, info.st_ino), name)) != name:
            yield _header(name, info, tarfile.LNKTYPE, first)
        else:
            yield _header(name, info, tarfile.REGTYPE)
            yield from _content(path, info.st_size)


def _header(name: str, info: os.stat_result, kind: bytes, link: str = "") -> bytes:
    header = tarfile.TarInfo(name)
    header.type, header.linkname, header.mode = kind, link, stat.S_IMODE(info.st_mode)
    header.size = info.st_size if kind == tarfile.REGTYPE else 0
    header.pax_headers = {"mtime": f"{Decimal(f'{info.st_mtime_ns}e-9'):f}"}  # a float would lose the nanoseconds
    return header.tobuf(tarfile.PAX_FORMAT)


def _content(path: Path, size: int) -> Iterator[bytes]:
    with path.open("rb") as file:
        left = size
        while left:
            if not (piece := file.read(min(left, _CHUNK))):
                raise AgentDriveError(f"{str(path)!r} changed during the upload; stop its writers and upload again")
            left -= len(piece)
            yield piece
    yield bytes(-size % tarfile.BLOCKSIZE)
