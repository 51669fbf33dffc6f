"""Extracts a drive's tar stream. A drive's files are untrusted, so nothing may be written through a link."""

import io
import os
import shutil
import stat
import tarfile
import tempfile
from collections.abc import Iterator
from decimal import Decimal
from pathlib import Path

from ._cancel import raise_if_cancelled
from ._datadir import in_data_dir, is_data_dir
from ._errors import AgentDriveError, ConflictError
from ._results import Transfer


def extract(chunks: Iterator[bytes], target: Path, force: bool) -> Transfer:
    """Changes no file of target until the whole stream has arrived, and nothing is in the way."""
    if in_data_dir(target):
        raise AgentDriveError(f"{str(target)!r} belongs to a data directory of Agent Drive; choose another target")
    target.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(prefix=".agentdrive-", dir=target) as temporary:
        staging = _Staging(Path(temporary))
        staging.receive(chunks)
        for source, destination in list(_moves(staging.root, target, force)):
            source.replace(destination)
    for name, member in reversed(staging.directories.items()):
        _set_attributes(target / name, member)
    return Transfer(staging.files, staging.bytes, staging.skipped)


class _Staging:
    """A new directory in which no name is ever replaced. So a path that was created as a directory stays one."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.directories: dict[str, tarfile.TarInfo] = {}
        self.skipped: list[str] = []
        self.files = self.bytes = 0

    def receive(self, chunks: Iterator[bytes]) -> None:
        complete = False
        try:
            with tarfile.open(fileobj=_Reader(chunks), mode="r|") as archive:
                while member := archive.next():
                    if not (complete := member.name == "."):
                        self._add(archive, member)
                    archive.members.clear()  # type: ignore[attr-defined]  # tarfile would keep every header
        except tarfile.TarError:
            complete = False
        if not complete:
            raise AgentDriveError("the download was cut off, and no file was changed; repeat it")

    def _path(self, name: str) -> Path:
        parent, slash, base = name.rpartition("/")
        if (slash and parent not in self.directories) or base in ("", "..") or Path(base).name != base:
            raise AgentDriveError(f"the archive's path {name!r} does not stay within the target")
        return self.root / name

    def _add(self, archive: tarfile.TarFile, member: tarfile.TarInfo) -> None:
        path = self._path(member.name)
        if member.isdir():
            path.mkdir(0o700)
            self.directories[member.name] = member
            return
        if member.issym():
            path.symlink_to(member.linkname)
        elif member.islnk() and stat.S_ISREG(self._path(member.linkname).lstat().st_mode):
            path.hardlink_to(self._path(member.linkname))
        elif member.isreg() and (content := archive.extractfile(member)):
            with path.open("xb") as file:
                shutil.copyfileobj(content, file)
        else:
            self.skipped.append(member.name)
            return
        _set_attributes(path, member)
        self.files += 1
        self.bytes += member.size


def _set_attributes(path: Path, member: tarfile.TarInfo) -> None:
    if not member.issym():
        path.chmod(member.mode if member.isdir() else member.mode & 0o777)  # a program never gets setuid
    mtime = int(Decimal(member.pax_headers.get("mtime", member.mtime)).scaleb(9))
    os.utime(path, ns=(mtime, mtime), follow_symlinks=False)


def _moves(source: Path, target: Path, force: bool) -> Iterator[tuple[Path, Path]]:
    """Yields the renames that put the contents of source into target."""
    for new in source.iterdir():
        old = target / new.name
        if not os.path.lexists(old):
            yield new, old
        elif new.name.lower() == ".git" and not force:
            message = f"{str(old)!r} exists, and overwriting it could take commits off their branches"
            raise ConflictError(f"{message}; make a branch instead, or set force", 409)
        elif _is_dir(new) != _is_dir(old):
            raise ConflictError(f"{str(old)!r} is a directory on only one side; move it away", 409)
        elif not _is_dir(old):
            yield new, old
        elif is_data_dir(old):
            raise ConflictError(f"{str(old)!r} is a data directory of Agent Drive; choose another target", 409)
        else:
            yield from _moves(new, old, force)


def _is_dir(path: Path) -> bool:
    return stat.S_ISDIR(path.lstat().st_mode)


class _Reader(io.BytesIO):
    """Reads a response as a file, with one chunk in memory."""

    def __init__(self, chunks: Iterator[bytes]) -> None:
        self._chunks = chunks

    def read(self, size: int | None = -1, /) -> bytes:
        if data := super().read(size):
            return data
        raise_if_cancelled()
        super().__init__(next(self._chunks, b""))
        return super().read(size)
