import os
import tempfile

from cases import equal, refused, until

BYTES = bytes(i * 7 % 256 for i in range(70_000))


def files(one):
    async def watched(where, options, touch, wanted=lambda event: True):
        """Return the events of a watch, once touch("last") has caused a wanted event.

        The client does not tell when the watch starts, so touch runs until any event comes.
        The watch can start in the middle of such a call, and report WRITE without CREATE.
        """
        events, tries = [], 0

        def seen(event):
            events.append(event)

        async def has_started():
            nonlocal tries
            if not events:
                await touch(tries)
                tries += 1
            return events

        async def has_wanted():
            return any(e.name.endswith("last") and wanted(e) for e in events)

        handle = one["red"].fs.watch(where, seen, options)
        try:
            await until("the start of the watch", has_started)
            await touch("last")
            await until("an event", has_wanted)
        finally:
            handle["close"]()
        return events

    async def mkdir():
        await one["red"].fs.mkdir("/srv/app/uploads")
        equal((await one["red"].fs.ls("/srv/app/uploads")).files, [], "files")

    async def write():
        await one["red"].fs.write("/srv/app/config.json", '{"a":1}')

    async def read():
        equal(await one["red"].fs.read("/srv/app/config.json"), '{"a":1}', "the file")

    async def write_tree():
        tree = [
            {"path": "src/main.py", "content": "run()"},
            {"path": "docs/guide.md", "content": "An agentic guide\nline two"},
            {"path": "index.html", "content": "<p>"},
        ]
        await one["red"].fs.write_tree(tree, "/srv/app")
        for f in tree:
            equal(await one["red"].fs.read(f"/srv/app/{f['path']}"), f["content"], f["path"])

    async def ls():
        result = await one["red"].fs.ls("/srv/app")
        equal(sorted(d.name for d in result.subdirectories), ["docs", "src", "uploads"], "directories")
        equal(sorted(f.name for f in result.files), ["config.json", "index.html"], "files")

    async def find():
        result = await one["red"].fs.find(path="/srv/app", type="file", patterns=["*.md", "*.html"], max_results=1000)
        equal(sorted(m.path for m in result.matches), ["docs/guide.md", "index.html"], "matches")

    async def grep():
        result = await one["red"].fs.grep(
            query="agentic", path="/srv/app", case_sensitive=True, context_lines=2,
            max_results=5, file_pattern="*.md", exclude_dirs=["src"],
        )
        equal([(m.line, m.text) for m in result.matches], [(1, "An agentic guide")], "matches")

    async def write_binary():
        await one["red"].fs.write_binary("/srv/app/assets/image.bin", BYTES)

    async def read_binary():
        assert await one["red"].fs.read_binary("/srv/app/assets/image.bin") == BYTES, "other bytes"

    async def download():
        with tempfile.TemporaryDirectory() as there:
            name = os.path.join(there, "image.bin")
            await one["red"].fs.download("/srv/app/assets/image.bin", name)
            with open(name, "rb") as f:
                assert f.read() == BYTES, "other bytes"

    async def copy():
        await one["red"].fs.cp("/srv/app/config.json", "/srv/app/config.backup.json")
        equal(await one["red"].fs.read("/srv/app/config.backup.json"), '{"a":1}', "the copy")

    async def remove():
        await one["red"].fs.rm("/srv/app/config.json")
        await refused(one["red"].fs.read("/srv/app/config.json"), "reading a removed file")

    async def watch():
        async def touch(n):
            await one["red"].fs.write(f"/srv/app/seen{n}", "text")

        events = await watched("/srv/app", {"with_content": True}, touch, lambda e: e.content == "text")
        event = next(e for e in events if e.name == "seenlast")
        equal((event.op, event.path), ("CREATE", "/srv/app"), "the event")

    async def watch_subdirectories():
        async def touch(n):
            await one["red"].fs.write(f"/srv/app/src/deep{n}", "")

        equal((await watched("/srv/app/**", None, touch))[0].path, "/srv/app/src", "the directory")

    async def watch_ignore():
        async def touch(n):
            await one["red"].fs.write(f"/srv/app/docs/no{n}", "")
            await one["red"].fs.write("/srv/app/src/no.txt", str(n))
            await one["red"].fs.write(f"/srv/app/src/yes{n}", "")

        events = await watched("/srv/app/**", {"ignore": ["/srv/app/docs", "/srv/app/src/no.txt"]}, touch)
        assert all(e.name.startswith("yes") for e in events), events

    return [
        ("fs/mkdir", mkdir),
        ("fs/write", write),
        ("fs/read", read),
        ("fs/write-tree", write_tree),
        ("fs/ls", ls),
        ("fs/find", find),
        ("fs/grep", grep),
        ("fs/write-binary", write_binary),
        ("fs/read-binary", read_binary),
        ("fs/download", download),
        ("fs/copy", copy),
        ("fs/remove", remove),
        ("fs/watch", watch),
        ("fs/watch-subdirectories", watch_subdirectories),
        ("fs/watch-ignore", watch_ignore),
    ]
