import asyncio
from pathlib import Path

import pytest
from conftest import shell

from agentdrive import AsyncDrive, BranchError, Drive, NotFoundError


def test_branch(drive: Drive, repository: Path, tmp_path: Path) -> None:
    drive.upload(repository)
    fork = drive.fork()
    shell(tmp_path, "cp -a 'my shop' agent; mkdir 'my shop/sub'")

    def work(script: str) -> None:
        shell(tmp_path / "agent", script)
        fork.upload(tmp_path / "agent", force=True)

    def refused(why: str, name: str | None = None, source: Drive = fork) -> None:
        before = shell(repository, "git for-each-ref")
        with pytest.raises(BranchError, match=why):
            source.branch(repository, name)
        assert shell(repository, "git for-each-ref") == before

    work("echo 12 >price; git commit -qam two; head -c 3000000 /dev/urandom >new; echo >built; git init -q nested")
    with pytest.warns(UserWarning, match="lacks the nested repository"):
        branch = fork.branch(repository / "sub")
    name = f"agentdrive/{fork.name}"
    assert (branch.name, branch.commits, branch.left_out) == (name, 2, ['the nested repository "/nested"'])
    assert (
        shell(repository, f"git ls-tree --name-only {name}; git status -s; cat price") == ".gitignore\nnew\nprice\n10\n"
    )
    assert not asyncio.run(AsyncDrive(fork).branch(repository)).moved

    shell(repository, f"git merge {name}; git switch -q {name}; echo >mine; git add mine; git commit -qm mine")
    work("echo newer >new")
    refused("is checked out")
    shell(repository, "git switch -q main")
    assert fork.branch(repository).commits == 2
    assert shell(repository, f"git merge -q {name}; cat mine new") == "\nnewer\n"

    shell(repository, f"git switch -q {name}; echo 1 >price; git commit -qam cheap; git switch -q main")
    work("echo 99 >price")
    refused("conflict")
    refused("another drive", name, drive)
    refused("did not make it", "main")
    refused("does not allow", "-x")
    tree = "$(printf '40000 tree %s\\t.git' $(git write-tree) | git mktree)"
    work(f"git update-ref HEAD $(git commit-tree -p HEAD -m hooks {tree})")
    refused("hasDotgit", "hostile")
    with pytest.raises(NotFoundError, match="no git repository"):
        fork.branch(repository, "other", path="/missing")
