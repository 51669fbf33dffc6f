"""Uses the sandbox API through the generated client alone. The argument is the name of a drive."""

import io
import os
import sys

from agent_drive_client import AuthenticatedClient, models
from agent_drive_client.api.drives import create_drive_folder, list_drive_files
from agent_drive_client.api.sandbox_api import (
    complete_sandbox_upload, find_sandbox_files, list_sandbox_mounts, list_sandbox_processes, mount_sandbox_drive, read_sandbox_path,
    start_sandbox_process, start_sandbox_upload, unmount_sandbox_drive, upload_sandbox_part, write_sandbox_path,
)
from agent_drive_client.api.sandboxes import create_sandbox, delete_sandbox
from agent_drive_client.types import File


def equal(got, want):
    assert got == want, f"got {got!r}, want {want!r}"


drive, key = sys.argv[1], os.environ["BL_API_KEY"]
api = AuthenticatedClient(os.environ["BL_API_URL"], key)
equal(create_drive_folder.sync_detailed(drive, client=api, path="/out/empty").status_code, 204)
sandbox = create_sandbox.sync(client=api, body=models.Sandbox.from_dict({"metadata": {"name": "generated"}, "spec": {}}))
box = AuthenticatedClient(sandbox.metadata.url, key)

equal(mount_sandbox_drive.sync(client=box, body=models.SandboxAPIMountRequest(drive_name=drive, mount_path="/mnt/d")).success, True)
equal([m.drive_name for m in list_sandbox_mounts.sync(client=box).mounts], [drive])
write_sandbox_path.sync("/mnt/d/out/a b", client=box, body=models.SandboxAPIWriteRequest(content="one "))
upload = start_sandbox_upload.sync("/mnt/d/out/parts", client=box).upload_id
upload_sandbox_part.sync(upload, client=box, part_number=1, body=models.UploadSandboxPartBody(File(io.BytesIO(b"two"), "part")))
complete_sandbox_upload.sync(upload, client=box, body=models.SandboxAPICompletionRequest.from_dict({"parts": [{"partNumber": 1}]}))
request = models.SandboxAPIProcessRequest("cat 'a b' parts | tee both", working_dir="/mnt/d/out", wait_for_completion=True)
equal(start_sandbox_process.sync(client=box, body=request).stdout, "one two")
equal([p.exit_code for p in list_sandbox_processes.sync(client=box)], [0])
equal(read_sandbox_path.sync("/mnt/d/out/both", client=box).content, "one two")
equal([d.name for d in read_sandbox_path.sync("/mnt/d/out", client=box).subdirectories], ["empty"])
equal(find_sandbox_files.sync("/mnt/d/out", client=box, max_results=2, exclude_hidden=False).total, 2)
assert "no such file" in read_sandbox_path.sync("/mnt/d/none", client=box).error
equal(unmount_sandbox_drive.sync("/mnt/d", client=box).success, True)
delete_sandbox.sync("generated", client=api)
equal([e.name for e in list_drive_files.sync(drive, client=api, path="/out", limit=2).entries], ["empty", "a b"])
