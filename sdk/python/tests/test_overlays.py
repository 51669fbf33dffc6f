import asyncio
from pathlib import Path

import pytest
from conftest import exists

from agentdrive import AsyncDrive, ConflictError, Drive, NotFoundError

pytestmark = pytest.mark.filterwarnings("error:discarded")


def changed(fork: Drive) -> list[str]:
    return sorted(change.path for change in fork.diff())


def test_commits(repository: Path) -> None:
    with Drive.temporary() as drive:
        drive.upload(repository)
        with drive.overlay(memory=256, size="64MiB", warm=True) as overlay:
            assert overlay.run("echo 12 >price; touch built notes; pwd").stdout == f"{repository}\n"
            fork = overlay.commit(gitignore=True, exclude="notes")
            assert changed(fork) == ["/price"]
            assert overlay.commit(path="/notes") is fork
            assert changed(fork) == ["/notes", "/price"]
            fork.run("touch theirs")
            with pytest.raises(ConflictError):
                overlay.commit()
            overlay.commit("second").close()
            third = overlay.commit()
        assert changed(third) == ["/built", "/notes", "/price"]
        assert third.merge().modified == 1
    assert not exists("drives", fork.name) and not exists("drives", third.name)


def test_the_end_of_an_overlay(drive: Drive) -> None:
    drive.client.call("POST", f"{drive.client.url}/drives/{drive.name}/snapshots", body={"name": "empty"})
    drive.run("touch later")
    with pytest.warns(UserWarning, match="discarded the uncommitted"), drive.overlay(snapshot="empty") as overlay:
        overlay.run("test ! -e later && touch lost")

    with drive.overlay(commit_at_end="gitignore") as overlay:
        overlay.run("echo built >.gitignore; touch built")
    fork = Drive.open(overlay.commit_to or "")
    assert changed(fork) == ["/.gitignore"]
    fork.delete()

    overlay = drive.overlay(commit_at_end="all")
    overlay.run("touch unwanted")
    overlay.discard()
    with pytest.raises(NotFoundError):
        Drive.open(overlay.commit_to or "")


def test_async_overlay() -> None:
    async def main() -> None:
        async with await AsyncDrive.temporary() as project:
            overlay = await project.overlay()
            await overlay.write("new", "text")
            fork = await overlay.commit()
            await overlay.run("touch unwanted")
            await overlay.discard()
            assert (await fork.merge()).added == 1

    asyncio.run(main())
