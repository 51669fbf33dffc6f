import asyncio
from pathlib import Path

import pytest
from conftest import exists

from agentdrive import (
    AsyncDrive,
    AsyncOverlay,
    AsyncSandbox,
    Client,
    CommandError,
    Drive,
    MergeConflictError,
    NotFoundError,
    Overlay,
    Sandbox,
)


def test_review_merge_and_undo(drive: Drive, repository: Path) -> None:
    drive.upload(repository)
    first, second = drive.fork(), drive.fork("Second try!")
    assert first.run("echo 12 >price; echo exit >.git/hooks/pre-commit; pwd").stdout == f"{repository}\n"
    second.run("echo 8 >price; mkdir built; cd built; seq 1500 | xargs touch")
    assert [(c.kind, c.path) for c in second.diff(gitignore=True)] == [("modified", "/price")]
    assert len(second.diff()) == 1502
    assert "-10\n+12\n" in first.patch(exclude=".git")

    merged = first.merge()
    assert (merged.modified, merged.left_out_git_programs) == (1, ["/.git/hooks/pre-commit"])
    with pytest.raises(MergeConflictError) as stopped:
        second.merge()
    assert [c.path for c in stopped.value.conflicts] == ["/price"]
    assert not second.merge(prefer="theirs", dry_run=True).applied
    assert [(e.via, e.path) for e in drive.log(by=first)] == [(f"merge/{first.name}", "/price")]
    assert len(second.log(limit=150)) == 150
    assert drive.undo(first).modified == 1
    assert drive.run("cat price; test ! -e .git/hooks/pre-commit").stdout == "10\n"


def test_commands_and_files(drive: Drive) -> None:
    sandbox = drive.sandbox(path="/srv/app", memory=256)
    sandbox.write("a dir/100%?#", b"\xff\0")
    assert sandbox.read("/srv/app/a dir/100%?#") == b"\xff\0"
    with pytest.raises(IsADirectoryError):
        sandbox.read("a dir")
    with pytest.raises(CommandError, match="code 3") as failed:
        sandbox.run('pwd; echo "$WORD" >&2; exit 3', cwd="a dir", env={"WORD": "it's"})
    assert (failed.value.result.stdout, failed.value.result.stderr) == ("/srv/app/a dir\n", "it's\n")
    with pytest.raises(CommandError, match="timeout"):
        sandbox.run("sleep 600", timeout=0.5)


def test_clean_up_after_an_exception() -> None:
    for _ in range(2):  # the second run finds no name taken
        with pytest.raises(CommandError), Drive.open("python-rerun", create=True) as project:
            fork, kept = project.fork("attempt"), project.fork("attempt")
            kept.keep()
            sandbox = kept.sandbox()
            sandbox.run("false")
        assert not exists("drives", fork.name) and not exists("sandboxes", sandbox.name)
        assert project.client.call("GET", f"{project.client.url}/drives/{kept.name}").text("expiresAt") == ""
        kept.delete()
    project.delete()
    with pytest.raises(NotFoundError):
        Drive.open("python-rerun")


def test_async_form(repository: Path) -> None:
    for plain, form in ((Drive, AsyncDrive), (Sandbox, AsyncSandbox), (Overlay, AsyncOverlay)):
        assert {name for name in dir(plain) if name[0] != "_"} <= set(dir(form))

    async def main() -> str:
        async with await AsyncDrive.temporary() as project:
            await project.upload(repository)
            fork = await project.fork()
            sandbox = await fork.sandbox()
            # Each waits for all the others, which are more than asyncio's own threads.
            barrier = "touch /tmp/at-$$; until [ $(ls /tmp | grep -c ^at-) = 40 ]; do sleep 1; done"
            await asyncio.gather(*(sandbox.run(barrier, timeout=300) for _ in range(40)))

            running = asyncio.create_task(sandbox.run("echo $$ >/tmp/pid; exec sleep 600"))
            await sandbox.run("until test -s /tmp/pid; do sleep 0.1; done")
            running.cancel()
            with pytest.raises(asyncio.CancelledError):
                await running
            await sandbox.run("! kill -0 $(cat /tmp/pid) && echo 12 >price")
            assert (await fork.merge()).modified == 1
        return fork.name

    assert not exists("drives", asyncio.run(main()))


def test_a_failed_attempt_ends_the_others() -> None:
    async def main() -> None:
        async def attempt(command: str) -> None:
            await (await project.fork()).run(command)

        async with await AsyncDrive.temporary("python-gather") as project:
            await asyncio.gather(*map(attempt, ["false", *["sleep 600"] * 4]))

    with pytest.raises(CommandError):
        asyncio.run(main())
    client = Client.from_environment()
    with client.stream("GET", f"{client.url}/drives") as drives:
        assert b"python-gather" not in drives.read()


def test_long_command(drive: Drive) -> None:
    assert drive.run("sleep 62; echo done").stdout == "done\n"
