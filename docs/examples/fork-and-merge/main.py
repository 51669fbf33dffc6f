"""Gives each agent a fork of a project, then reviews, merges and undoes their work.

docs/guide/python-and-typescript.md says how to generate the package agent_drive_client.
"""

import asyncio
import io
import os

from agent_drive_client import AuthenticatedClient
from agent_drive_client.api.drives import (
    fork_drive, get_drive_patch, merge_drive, set_drive_retention, undo_drive_changes, upload_drive_file,
)
from agent_drive_client.models import DriveFork, DriveMerge, DriveMergeFailure, DriveRetention, DriveUndo, Failure
from agent_drive_client.types import File
from blaxel.core import SandboxInstance
from blaxel.core.drive import DriveInstance

PROJECT = "shop-py"
AGENTS = {  # a shell command stands for each agent
    "price": "sed -i s/10/12/ src/price.txt",
    "readme": "echo '# Shop' >README.md",
    "discount": "sed -i s/10/8/ src/price.txt",
}
api = AuthenticatedClient(base_url=os.environ["BL_API_URL"], token=os.environ["BL_API_KEY"])


async def call(operation, drive, **arguments):
    # operation.asyncio would do too, except for uploads, which the generator supports only with sync.
    result = await asyncio.to_thread(operation.sync, drive, client=api, **arguments)
    if isinstance(result, Failure):
        raise RuntimeError(result.message)
    return result


async def run_agent(name, command):
    fork = f"{PROJECT}-{name}"
    await call(fork_drive, PROJECT, body=DriveFork(target_name=fork))
    sandbox = await SandboxInstance.create({"name": fork, "memory": 512})
    try:
        await sandbox.drives.mount(drive_name=fork, mount_path="/work")
        process = await sandbox.process.exec({"command": command, "working_dir": "/work", "wait_for_completion": True})
        if process.exit_code != 0:
            raise RuntimeError(f"{name} failed: {process.logs}")
    finally:
        await sandbox.delete()
    return fork


async def main():
    await DriveInstance.create({"name": PROJECT})
    await call(set_drive_retention, PROJECT, body=DriveRetention(keep="1d"))  # undo needs a history
    await call(upload_drive_file, PROJECT, path="/src/price.txt", body=File(io.BytesIO(b"10\n")))

    for fork in await asyncio.gather(*(run_agent(*agent) for agent in AGENTS.items())):
        print(await call(get_drive_patch, fork, gitignore=True, exclude=[".git"]))
        result = await call(merge_drive, fork, body=DriveMerge())
        if isinstance(result, DriveMergeFailure):
            print(fork, "was not merged:", [c.path for c in result.conflicts or []] or result.message)

    result = await call(undo_drive_changes, PROJECT, body=DriveUndo(by=f"merge/{PROJECT}-price"))
    if isinstance(result, DriveMergeFailure):
        raise RuntimeError(result.message)
    print("files changed back:", result.modified)


asyncio.run(main())
