"""Snapshots, forks and archives of sandboxes."""

import asyncio

from blaxel.core import SandboxInstance, Snapshot
from blaxel.core.client.models import SandboxLifecycle
from cases import equal, run


async def life():
    box = await SandboxInstance.create({"name": "sdkpy-source", "memory": 512, "ttl": "1h"})
    await box.fs.write("/tmp/f", "one")
    first = await box.snapshots.create("sdkpy-first")
    equal([s.id for s in await box.snapshots.list()], [first.id], "the list")
    assert first.id in [s.id for s in (await Snapshot.list()).data]
    await box.fs.write("/tmp/f", "two")
    await box.fork("sdkpy-fork", snapshot_id=first.id, lifecycle=SandboxLifecycle(terminated_retention="1m"))
    fork = await SandboxInstance.get("sdkpy-fork")
    equal([await fork.fs.read("/tmp/f"), fork.spec.lifecycle.terminated_retention], ["one", "1m"], "the fork")
    await fork.delete()
    equal((await box.archive()).status, "ARCHIVED", "the status")
    await box.unarchive()
    equal(await box.fs.read("/tmp/f"), "two", "the unarchived file")
    await box.snapshots.restore("sdkpy-first")
    equal(await box.fs.read("/tmp/f"), "one", "the restored file")
    await box.delete()
    equal((await Snapshot.get(first.id)).source.deleted, True, "source.deleted")
    await first.delete()


asyncio.run(run([("snapshot/life", life)]))
