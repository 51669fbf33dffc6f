"""Commands and files in a sandbox."""

import math
import posixpath
import time
from collections.abc import Mapping
from contextlib import suppress
from urllib.parse import quote

from ._cancel import raise_if_cancelled
from ._client import Client, Form
from ._errors import AgentDriveError, APIError, CommandError, UnreachableError
from ._json import Fields, Json
from ._resource import TEMPORARY, Resource, unique_name
from ._results import CommandResult

_POLL_SECONDS = 2  # also how late an async run notices its cancellation
_OUTAGE_SECONDS = 120


class Sandbox(Resource):
    """A sandbox with a drive mounted at `path`. Get one from `Drive.sandbox`."""

    def __init__(
        self, client: Client, drive: Resource, path: str, runtime: Mapping[str, Json], labels: Mapping[str, str]
    ) -> None:
        super().__init__(client, "sandboxes", unique_name(drive.name))
        self.path = posixpath.join("/", path)
        lifecycle: Json = {"expirationPolicies": [{"type": "ttl-idle", "value": "24h", "action": "delete"}]}
        spec: Json = {"runtime": runtime, "lifecycle": lifecycle}
        with self._creating(drive):
            body: dict[str, Json] = {"metadata": {"name": self.name, "labels": {**TEMPORARY, **labels}}, "spec": spec}
            created = client.call("POST", f"{client.url}/sandboxes", body=body)
            self._api = client.sandbox_url(created.child("metadata"))
            self._attach(drive.name, created)

    def _attach(self, drive: str, created: Fields) -> None:
        self.client.call("POST", f"{self._api}/drives/mount", body={"driveName": drive, "mountPath": self.path})

    def run(
        self,
        command: str,
        *,
        cwd: str = ".",
        env: Mapping[str, str] | None = None,
        timeout: float | None = None,
        check: bool = True,
    ) -> CommandResult:
        """Runs a shell command in the drive's directory, for as long as it takes or for `timeout` seconds.

        Raises CommandError if the command fails, unless `check` is false.
        """
        name = unique_name("run")
        process = f"{self._api}/process/{name}"
        request: dict[str, Json] = {
            "name": name,
            "command": command,
            "workingDir": posixpath.join(self.path, cwd),
            "env": dict(env or {}),
            "timeout": math.ceil(timeout or 0),
            "keepAlive": True,
        }
        try:
            state = self.client.call("POST", f"{self._api}/process", body=request)
            while not state.text("completedAt"):
                state = self._poll(f"{process}/wait", _POLL_SECONDS)
        except BaseException:
            with suppress(AgentDriveError):  # the first error matters more
                self.client.call("DELETE", f"{process}/kill")
            raise
        logs = self._poll(f"{process}/logs")
        timed_out = bool(timeout) and state.text("status") == "killed"
        result = CommandResult(
            state.number("exitCode"), logs.text("stdout"), logs.text("stderr"), logs.text("logs"), timed_out
        )
        if check and result.exit_code != 0:
            raise CommandError(command, result)
        return result

    def _poll(self, url: str, wait: int | None = None) -> Fields:
        """Outlasts a restart of the control plane, as the command does."""
        deadline = time.monotonic() + _OUTAGE_SECONDS
        while True:
            raise_if_cancelled()
            try:
                return self.client.call("GET", url, query={"timeout": wait})
            except (UnreachableError, APIError) as error:
                refused = isinstance(error, APIError) and error.status not in (502, 503, 504)
                if refused or time.monotonic() > deadline:
                    raise
            time.sleep(1)

    def read(self, path: str) -> bytes:
        """Returns the content of a file. A relative path starts in the drive's directory."""
        with self.client.stream("GET", self._file_url(path), query={"download": True}) as response:
            if "Content-Disposition" not in response.headers:
                raise IsADirectoryError(f"{path!r} is a directory")
            return response.read()

    def write(self, path: str, content: bytes | str) -> None:
        """Creates or replaces a file, with its missing directories."""
        file = content.encode() if isinstance(content, str) else content
        self.client.call("PUT", self._file_url(path), body=Form(file))

    def _file_url(self, path: str) -> str:
        return f"{self._api}/filesystem/{quote(posixpath.join(self.path, path), safe='')}"
