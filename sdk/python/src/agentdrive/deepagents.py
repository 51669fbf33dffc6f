"""A backend for LangChain's deepagents. It needs the extra "deepagents"."""

from deepagents.backends.protocol import ExecuteResponse, FileDownloadResponse, FileUploadResponse
from deepagents.backends.sandbox import BaseSandbox

from ._async import AsyncSandbox
from ._errors import APIError, NotFoundError
from ._sandbox import Sandbox


class AgentDriveBackend(BaseSandbox):
    """Runs an agent's file tools and commands in a sandbox. `timeout` is for commands that name none."""

    def __init__(self, sandbox: Sandbox | AsyncSandbox, *, timeout: int = 1800) -> None:
        self._sandbox = sandbox.plain if isinstance(sandbox, AsyncSandbox) else sandbox
        self._timeout = timeout

    @property
    def id(self) -> str:
        return self._sandbox.name

    def execute(self, command: str, *, timeout: int | None = None) -> ExecuteResponse:
        seconds = self._timeout if timeout is None else timeout
        result = self._sandbox.run(command, timeout=seconds, check=False)
        note = f"\nThe command was killed after {seconds} seconds." if result.timed_out else ""
        truncated = any(text.startswith("[output truncated: ") for text in (result.stdout, result.stderr))
        return ExecuteResponse(result.output + note, result.exit_code, truncated)

    def upload_files(self, files: list[tuple[str, bytes]]) -> list[FileUploadResponse]:
        return [self._upload(path, content) for path, content in files]

    def download_files(self, paths: list[str]) -> list[FileDownloadResponse]:
        return [self._download(path) for path in paths]

    def _upload(self, path: str, content: bytes) -> FileUploadResponse:
        try:
            self._sandbox.write(path, content)
        except APIError as error:
            return FileUploadResponse(path, error=str(error))
        return FileUploadResponse(path)

    def _download(self, path: str) -> FileDownloadResponse:
        try:
            return FileDownloadResponse(path, self._sandbox.read(path))
        except NotFoundError:
            return FileDownloadResponse(path, error="file_not_found")
        except IsADirectoryError:
            return FileDownloadResponse(path, error="is_directory")
        except APIError as error:
            return FileDownloadResponse(path, error=str(error))
