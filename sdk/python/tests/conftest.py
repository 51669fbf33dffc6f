"""These tests need a cluster. TestPackages in bench/tests/clients starts one, and runs them."""

import os
import subprocess
import threading
from collections.abc import Callable, Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import pytest

from agentdrive import Client, Drive, NotFoundError

Serve = Callable[[bytes], Client]


def shell(directory: Path, script: str) -> str:
    identity = {f"GIT_{who}_{what}": "a@example.org" for who in ("AUTHOR", "COMMITTER") for what in ("NAME", "EMAIL")}
    output = subprocess.check_output(["sh", "-ec", script], cwd=directory, env={**os.environ, **identity})
    return os.fsdecode(output)


def exists(collection: str, name: str) -> bool:
    client = Client.from_environment()
    try:
        status = client.call("GET", f"{client.url}/{collection}/{name}").text("status")
    except NotFoundError:
        return False
    return status not in ("DELETING", "TERMINATED")


@pytest.fixture
def drive() -> Iterator[Drive]:
    with Drive.temporary() as drive:
        yield drive


@pytest.fixture
def repository(tmp_path: Path) -> Path:
    (tmp_path / "my shop").mkdir()
    shell(
        tmp_path / "my shop", "git init -qb main; echo 10 >price; echo built >.gitignore; git add .; git commit -qm one"
    )
    return tmp_path / "my shop"


@pytest.fixture
def serve() -> Iterator[Serve]:
    """Gives a client whose every GET is answered with the same bytes, without a length."""
    answer = bytearray()

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            self.wfile.write(b"HTTP/1.0 200 OK\r\n\r\n" + answer)

    def client_for(body: bytes) -> Client:
        answer[:] = body
        return Client(f"http://127.0.0.1:{server.server_port}", "key")

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever).start()
        yield client_for
        server.shutdown()
