from blaxel.core import SandboxInstance
from blaxel.core.volume import VolumeInstance
from cases import equal, refused
from drives import shell

NAME = "py-volume"


def attach(*more, **options):
    mounts = [{"name": NAME, "mount_path": "/data", "read_only": False}, *more]
    return SandboxInstance.create({"name": "py-holder", "memory": 512, "volumes": mounts, **options})


async def create():
    await VolumeInstance.create({"name": NAME, "size": 16, "region": "us-pdx-1"})
    equal((await VolumeInstance.create_if_not_exists({"name": NAME, "size": 99})).size, 16, "size")
    assert NAME in [v.name for v in (await VolumeInstance.list()).data]


async def fill():
    out = await shell(await attach(), "echo kept >/data/file; head -c 20M /dev/zero >/data/big")
    assert "No space left on device" in out, out
    equal((await VolumeInstance.get(NAME)).volume.state.attached_to, "sandbox:py-holder", "holder")
    await SandboxInstance.delete("py-holder")


async def resize():
    equal((await VolumeInstance.update(NAME, {"size": 48})).size, 48, "size")
    sandbox = await attach(termination_grace_period_seconds=50, standby_grace_period_seconds=5)
    equal(await shell(sandbox, "head -c 20M /dev/zero >/data/big && cat /data/file"), "0 kept", "after growing")


async def grace_period():
    sandbox = await SandboxInstance.get("py-holder")
    trap = "trap 'sleep 0.3; echo bye >/data/file; exit' TERM; touch /ready; while :; do sleep 1; done"
    await sandbox.process.exec({"command": trap})
    await shell(sandbox, "until [ -e /ready ]; do sleep 0.02; done")
    await SandboxInstance.delete("py-holder")
    sandbox = await attach({"name": "scratch", "mount_path": "/scratch", "type": "ephemeral", "size_mb": 8})
    equal(await shell(sandbox, "cat /data/file"), "0 bye", "what the signal handler wrote")


async def ephemeral():
    out = await shell(await SandboxInstance.get("py-holder"), "head -c 9M /dev/zero >/scratch/big")
    assert "No space left on device" in out, out
    await SandboxInstance.delete("py-holder")


async def delete():
    await VolumeInstance.delete(NAME)
    assert "not found" in await refused(VolumeInstance.get(NAME), "reading a deleted volume")


volumes = [("volume/" + f.__name__.replace("_", "-"), f) for f in (create, fill, resize, grace_period, ephemeral, delete)]
