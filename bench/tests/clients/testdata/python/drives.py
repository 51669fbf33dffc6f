from blaxel.core import SandboxInstance, client
from blaxel.core.client.api.configurations import get_configuration
from blaxel.core.client.api.drives import delete_drive_folder
from blaxel.core.drive import DriveInstance
from cases import equal, refused, until

REGION = "us-was-1"  # as the documentation has it; here it is an alias


async def shell(sandbox, command):
    p = await sandbox.process.exec({"command": command, "wait_for_completion": True})
    return f"{p.exit_code} {p.logs or ''}".strip()


async def names():
    return [d.name for d in (await DriveInstance.list()).data]


def drives(one):
    async def create():
        labels = {"env": "dev", "project": "atlas"}
        drive = await DriveInstance.create(
            {"name": "py-work", "region": REGION, "display_name": "Work of many", "labels": labels}
        )
        equal((drive.name, drive.display_name), ("py-work", "Work of many"), "the drive")
        equal((await DriveInstance.get("py-work")).metadata.labels.to_dict(), labels, "labels")
        region = (await get_configuration.asyncio(client=client)).regions[0]
        equal(drive.drive.state.s_3_url, region.agent_drive_public_url["s3Endpoint"] + "/py-work", "the bucket")

    async def create_if_not_exists():
        there = await DriveInstance.create_if_not_exists({"name": "py-work", "region": REGION})
        equal(there.display_name, "Work of many", "the drive that is there")
        new = await DriveInstance.create_if_not_exists({"name": "py-new", "region": REGION})
        equal(new.name, "py-new", "a new one")

    async def mount():
        sandbox = await SandboxInstance.get("py-red")
        for _ in range(2):  # once more without harm
            await sandbox.drives.mount(drive_name="py-work", mount_path="/mnt/data", drive_path="/")
        await sandbox.fs.write("/mnt/data/kept.txt", "kept")

    async def subdirectory():
        await one["red"].drives.mount(
            drive_name="py-work", mount_path="/app/project", drive_path="/projects/alpha"
        )
        await one["red"].fs.write("/app/project/plan.txt", "alpha")
        text = await one["red"].fs.read("/mnt/data/projects/alpha/plan.txt")
        equal(text, "alpha", "the file from the root of the drive")

    async def list_mounted():
        mounts = sorted((m.drive_name, m.mount_path, m.drive_path) for m in await one["red"].drives.list())
        want = [("py-work", "/app/project", "/projects/alpha"), ("py-work", "/mnt/data", "/")]
        equal(mounts, want, "mounts")

    async def list_all():
        assert {"py-work", "py-new"} <= set(await names()), await names()

    async def read_only():
        await one["blue"].drives.mount("py-work", "/mnt/ro", read_only=True)
        equal(await one["blue"].fs.read("/mnt/ro/kept.txt"), "kept", "the file")
        said = await shell(one["blue"], "echo no >/mnt/ro/kept.txt")
        assert any(w in said for w in ("denied", "Read-only", "Permission")), said

    async def permissions():
        rules = [{"labels": {"team": "red"}, "mode": "read-write", "path": "/"}]
        await DriveInstance.create({"name": "py-ruled", "region": REGION, "permissions": rules})
        await one["red"].drives.mount("py-ruled", "/mnt/ruled")
        equal(await shell(one["red"], "echo own >/mnt/ruled/f && cat /mnt/ruled/f"), "0 own", "writing")
        why = await refused(one["blue"].drives.mount("py-ruled", "/mnt/ruled"), "a mount that no rule allows")
        assert any(w in why for w in ("timeout", "denied", "Permission")), why

    async def delete_folder():
        fill = "mkdir -p old/a/b; seq -f old/a/%g 600 | xargs touch; ln -s ../projects old/link; chmod 0 old/a/b"
        equal(await shell(one["red"], f"cd /mnt/data; {fill}"), "0", "filling")
        refusals = ["/", "", "old/../projects", "kept.txt", "old/link", "old/link/alpha"]
        for path, status in [(p, 400) for p in refusals] + [("old/", 204), ("/old", 204), ("/no/such", 204)]:
            reply = await delete_drive_folder.asyncio_detailed("py-work", client=client, path=path)
            equal(reply.status_code, status, f"{path} {reply.content}")
        equal((await delete_drive_folder.asyncio_detailed("none", client=client, path="a")).status_code, 404, "no drive")
        left = await shell(one["red"], "cd /mnt/data; echo * projects/*/*")
        equal(left, "0 kept.txt projects projects/alpha/plan.txt", "what is left")

    async def unmount():
        await one["red"].drives.unmount("/mnt/data")
        assert "/mnt/data" not in [m.mount_path for m in await one["red"].drives.list()]
        await refused(one["red"].fs.read("/mnt/data/kept.txt"), "reading what is not mounted")

    async def full_example():
        await DriveInstance.create_if_not_exists({"name": "py-storage", "region": REGION})
        config = {"name": "py-agent", "image": "blaxel/base-image:latest", "memory": 512, "region": REGION}
        sandbox = await SandboxInstance.create_if_not_exists(config)
        await sandbox.drives.mount(drive_name="py-storage", mount_path="/mnt/storage", drive_path="/")
        await sandbox.fs.write("/mnt/storage/hello.txt", "written by an agent")
        equal(await sandbox.fs.read("/mnt/storage/hello.txt"), "written by an agent", "the file")
        equal(len(await sandbox.drives.list()), 1, "mounts")

    async def options():
        def create(name, value):
            envs = [{"name": "SANDBOX_DRIVE_OPTIONS", "value": value}]
            return SandboxInstance.create({"name": name, "memory": 256, "region": REGION, "envs": envs})

        sandbox = await create("py-options", "ACL, inotify")
        await sandbox.drives.mount("py-storage", "/rw")
        await sandbox.drives.mount("py-storage", "/ro", read_only=True)
        got = {m.mount_path: m.additional_properties for m in await sandbox.drives.list()}
        equal(got, {"/rw": {"acl": True, "inotify": True}, "/ro": {"acl": True}}, "options")
        await sandbox.delete()
        sandbox = await create("py-quiet", "noinotify")
        await sandbox.drives.mount("py-storage", "/rw")
        equal([m.additional_properties for m in await sandbox.drives.list()], [{"noInotify": True}], "options")
        await sandbox.delete()
        why = await refused(create("py-typo", "notify"), "an unknown option")
        assert "acl, inotify and noinotify" in why, why

    async def outlives():
        await SandboxInstance.delete("py-agent")
        config = {"name": "py-agent", "image": "blaxel/base-image:latest", "memory": 512, "region": REGION}
        sandbox = await SandboxInstance.create_if_not_exists(config)
        await sandbox.drives.mount("py-storage", "/mnt/storage")
        equal(await sandbox.fs.read("/mnt/storage/hello.txt"), "written by an agent", "the file of the one before")
        await sandbox.delete()

    async def delete():
        await DriveInstance.delete("py-new")
        await refused(DriveInstance.get("py-new"), "getting a deleted drive")
        await (await DriveInstance.get("py-storage")).delete()

        async def gone():
            return "py-storage" not in await names()

        await until("the drive is gone from the list", gone)

    return [
        ("drive/create", create),
        ("drive/create-if-not-exists", create_if_not_exists),
        ("drive/mount", mount),
        ("drive/mount-subdirectory", subdirectory),
        ("drive/list-mounted", list_mounted),
        ("drive/list", list_all),
        ("drive/read-only", read_only),
        ("drive/permissions", permissions),
        ("drive/delete-folder", delete_folder),
        ("drive/unmount", unmount),
        ("drive/full-example", full_example),
        ("drive/options", options),
        ("drive/outlives-sandbox", outlives),
        ("drive/delete", delete),
    ]
