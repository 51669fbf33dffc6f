import io
import os
import tarfile
from pathlib import Path

import pytest
from conftest import Serve, shell

from agentdrive import AgentDriveError, ConflictError, Drive, NotFoundError

LIST = r"find . -mindepth 1 ! -name pipe -printf '%p %y %m %n %T@ %l\n' -type f -exec cksum {} \; | sort"
NAMES = "find . -name .git -prune -o -type f -printf '%P\n' | LC_ALL=C sort | xargs"


def test_round_trip(drive: Drive, tmp_path: Path) -> None:
    shell(
        tmp_path,
        r"""mkdir -p from/empty from/d; cd from; echo one >d/f; ln d/f hard; ln -s /etc link; mkfifo pipe; : >nothing
        head -c 3000001 /dev/urandom >large; echo odd >"$(printf 'a\377 \n%0200d' 1)"; chmod 751 d/f; chmod 500 d
        touch -d @-1.25 large; touch -d @0.000000001 nothing""",
    )
    sent = drive.upload(tmp_path / "from", "/a b/c")
    assert (sent.files, sent.bytes, sent.skipped) == (6, 3000009, ["pipe"])
    for _ in range(2):
        assert drive.download(tmp_path / "to", "/a b/c").files == 6
        assert shell(tmp_path / "to", LIST) == shell(tmp_path / "from", LIST)
    with pytest.raises(NotFoundError):
        drive.download(tmp_path / "to", "/missing")


def test_what_an_upload_leaves_out(drive: Drive, repository: Path, tmp_path: Path) -> None:
    shell(
        repository,
        """mkdir built data src; touch built/a built/tracked src/new src/built notes data/cluster.key data/identity.json
        git add -f built/tracked; git init -q inner; cd inner; echo own >.gitignore; touch own kept""",
    )
    assert drive.upload(repository, gitignore=True, exclude=["./notes"]).skipped == ["data"]
    drive.download(tmp_path / "to")
    assert shell(tmp_path / "to", NAMES) == ".gitignore built/tracked inner/.gitignore inner/kept price src/new\n"
    for directory in (os.environ["AGENTDRIVE_DATA"], os.environ["AGENTDRIVE_DATA"] + "/controlplane"):
        with pytest.raises(AgentDriveError, match="holds keys"):
            drive.upload(directory)
    with pytest.raises(AgentDriveError, match="needs a repository"):
        drive.upload(tmp_path, gitignore=True)


def test_no_commit_leaves_its_branch(drive: Drive, repository: Path) -> None:
    drive.upload(repository)
    shell(repository, "echo 11 >price; git commit -qam local")
    with pytest.raises(ConflictError, match="force"):
        drive.download(repository)
    assert shell(repository, "git log -1 --format=%s; git status --short") == "local\n"
    with pytest.raises(ConflictError, match="force"):
        drive.upload(repository)
    assert drive.run("cat price").stdout == "10\n"
    drive.upload(repository, force=True)
    assert drive.run("git log -1 --format=%s").stdout == "local\n"


def archive(*members: tuple[bytes, str, str]) -> bytes:
    out = io.BytesIO()
    with tarfile.open(fileobj=out, mode="w") as tar:
        for kind, name, link in members:
            member = tarfile.TarInfo(name)
            member.type, member.linkname = kind, link
            tar.addfile(member)
    return out.getvalue()


def test_a_bad_download_changes_nothing(serve: Serve, tmp_path: Path) -> None:
    shell(tmp_path, "mkdir to outside; echo kept | tee to/f >outside/f; ln -s ../outside to/old")
    files = "find . -type f -printf '%p %s %n\n' | sort; ls -A to"
    before, outside = shell(tmp_path, files), str(tmp_path / "outside")
    file, end = (tarfile.REGTYPE, "f", ""), (tarfile.DIRTYPE, "./", "")
    for body in (
        b"",
        archive(file, end)[:512],
        archive(file, end)[:700],
        archive((tarfile.REGTYPE, "../../outside/f", ""), end),
        archive((tarfile.REGTYPE, outside + "/f", ""), end),
        archive((tarfile.SYMTYPE, "new", outside), (tarfile.REGTYPE, "new/f", ""), end),
        archive((tarfile.LNKTYPE, "hard", "../../outside/f"), end),
        archive(file, (tarfile.DIRTYPE, "old", ""), (tarfile.REGTYPE, "old/f", ""), end),
    ):
        with pytest.raises(AgentDriveError):
            Drive(serve(body), "d").download(tmp_path / "to")
        assert shell(tmp_path, files) == before
