"""The account, and requests in its name."""

import functools
import json
import os
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Self
from urllib.parse import urlsplit

import httpx

from ._errors import AgentDriveError, APIError, ConflictError, MergeConflictError, NotFoundError, UnreachableError
from ._json import Fields, Json
from ._results import Conflict


@dataclass(frozen=True)
class Form:
    """A multipart form with the field "file"."""

    file: bytes


Body = Mapping[str, Json] | Iterator[bytes] | Form | None
Query = Mapping[str, str | int | bool | Sequence[str] | None]


class Client:
    """The address of an installation, and the key for it. There is no default address."""

    def __init__(self, url: str, key: str, *, workspace: str = "", gateway: str = "") -> None:
        self.url = _api_url(url)
        self._key = key
        self._workspace = workspace
        self._gateway = gateway.rstrip("/")

    @classmethod
    def from_environment(cls) -> Self:
        """Uses BL_API_URL and BL_API_KEY, or else the saved login. A key goes only to the URL that it came with."""
        url, key, workspace = _variable("BL_API_URL"), _variable("BL_API_KEY"), _variable("BL_WORKSPACE")
        if url and key:
            return cls(url, key, workspace=workspace, gateway=_variable("BL_RUN_URL"))
        login = _saved_login()
        if url and _api_url(url) != login.text("api_url"):
            raise AgentDriveError(f"BL_API_URL is set, but BL_API_KEY is not; set it, or run `agentdrive login {url}`")
        if not login.text("api_url"):
            raise AgentDriveError('no account; run `agentdrive login URL` or `eval "$(agentdrive env)"`')
        if key and key != login.text("api_key"):
            raise AgentDriveError(
                "BL_API_KEY is not the key of your login, and BL_API_URL is not set; "
                f"set BL_API_URL={login.text('api_url')} to use that key there, or unset BL_API_KEY to use the login"
            )
        return cls(login.text("api_url"), login.text("api_key"), workspace=workspace or login.text("workspace"))

    def sandbox_url(self, metadata: Fields) -> str:
        if self._gateway:
            return f"{self._gateway}/{metadata.text('workspace')}/sandboxes/{metadata.text('name')}"
        url = metadata.text("url")
        if self.url.startswith("https:") and not url.lower().startswith("https:"):
            raise AgentDriveError(
                f"the API uses HTTPS, but {url} would get your key unencrypted; "
                "start the control plane with --gateway-url https://HOST, or set BL_RUN_URL beside BL_API_URL"
            )
        return url

    def call(self, method: str, url: str, *, query: Query | None = None, body: Body = None) -> Fields:
        """Sends a request, and returns its JSON reply."""
        with self.stream(method, url, query=query, body=body) as response:
            try:
                return Fields(json.loads(response.read() or b"{}"))
            except ValueError:
                raise AgentDriveError(f"{url} did not answer with JSON; check the API's address") from None

    @contextmanager
    def stream(
        self, method: str, url: str, *, query: Query | None = None, body: Body = None
    ) -> Iterator[httpx.Response]:
        """Sends a request, and yields a successful response that has not been read yet."""
        headers = {"Authorization": f"Bearer {self._key}"}
        if self._workspace:
            headers["X-Blaxel-Workspace"] = self._workspace
        params = {name: value for name, value in (query or {}).items() if value is not None}
        try:
            with _http().stream(
                method,
                url,
                params=params,
                headers=headers,
                json=body if isinstance(body, Mapping) else None,
                content=body if isinstance(body, Iterator) else None,
                files={"file": body.file} if isinstance(body, Form) else None,
            ) as response:
                if not response.is_success:
                    raise _error_of(response)
                yield response
        except httpx.TransportError as error:
            raise UnreachableError(f"{method} {url} failed: {str(error) or type(error).__name__}") from error


@functools.cache
def _http() -> httpx.Client:
    """It follows no redirects. It keeps no idle connections, so there is nothing to close."""
    return httpx.Client(
        timeout=httpx.Timeout(600, connect=30),
        limits=httpx.Limits(max_connections=None, max_keepalive_connections=0),
        mounts={"all://localhost": None, "all://127.0.0.1": None, "all://[::1]": None},  # never through a proxy
    )


def _error_of(response: httpx.Response) -> APIError:
    status = response.status_code
    try:
        reply = Fields(json.loads(response.read()))
    except ValueError:  # a proxy's page
        reply = Fields(None)
    message = reply.text("message") or reply.text("error") or reply.child("error").text("message")
    if conflicts := reply.children("conflicts"):
        return MergeConflictError(message, [Conflict.parse(c) for c in conflicts])
    kind = {404: NotFoundError, 409: ConflictError}.get(status, APIError)
    return kind(message or f"{response.url} answered with status {status}", status)


def _variable(name: str) -> str:
    return os.environ.get(name, "").strip()


def _api_url(text: str) -> str:
    text = text.strip()
    url = urlsplit(text if "://" in text else f"https://{text}")
    if url.scheme not in ("http", "https") or not url.hostname or "@" in url.netloc:
        raise AgentDriveError(f"{text!r} is not the URL of an API; use a form like https://api.example.org")
    prefix = url.path.rstrip("/").removesuffix("/console").removesuffix("/v0")
    return f"{url.scheme}://{url.netloc.lower()}{prefix}/v0"


def _saved_login() -> Fields:
    base = Path(_variable("XDG_CONFIG_HOME"))
    file = (base if base.is_absolute() else Path.home() / ".config") / "agentdrive" / "login.json"
    try:
        return Fields(json.loads(file.read_bytes()))
    except FileNotFoundError:
        return Fields(None)
    except ValueError as error:
        raise AgentDriveError(f"{file} is damaged; run `agentdrive login URL` again") from error
