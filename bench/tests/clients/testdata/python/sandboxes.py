import asyncio
import os
from datetime import datetime, timedelta, timezone

import httpx
from blaxel.core import SandboxInstance, SyncSandboxInstance

# The documentation imports the first two from blaxel.core and has strings and
# dicts in their place; this version of the client fails on all of that.
from blaxel.core.client.models import ExpirationPolicy, SandboxLifecycle
from blaxel.core.client.models import ExpirationPolicyAction, ExpirationPolicyType
from blaxel.core.sandbox.types import SandboxUpdateMetadata, SandboxUpdateNetwork
from cases import equal, until

REGION = "us-pdx-1"  # as the documentation has it; here it is an alias
IMAGE = "blaxel/py-app:latest"  # has Python, to serve something on a port

# Answers a POST with what it was sent.
ECHO = """python3 -c '
from http.server import BaseHTTPRequestHandler, HTTPServer
class H(BaseHTTPRequestHandler):
    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(200); self.end_headers(); self.wfile.write(body)
HTTPServer(("", 3200), H).serve_forever()'"""


async def start(one):
    async def make(team):
        one[team] = await SandboxInstance.create(
            {"name": f"py-{team}", "image": IMAGE, "memory": 1024, "region": REGION,
             "labels": {"team": team}, "ports": [{"target": 3000}]}
        )

    await asyncio.gather(make("red"), make("blue"))


async def dated():
    """Make a sandbox that ends while the other cases run; the last looks."""
    expires = datetime.now(timezone.utc) + timedelta(seconds=10)
    await SandboxInstance.create(
        {"name": "py-dated", "image": IMAGE, "memory": 512, "region": REGION, "expires": expires}
    )
    left = (await SandboxInstance.get("py-dated")).expires_in
    assert 0 < left <= 10, left


async def gone(name):
    """Wait until a policy has ended a sandbox."""

    async def ended():
        return (await SandboxInstance.get(name)).status == "TERMINATED"

    await until("its end", ended)


async def remove():
    """Take away every sandbox that a case has left."""
    left = [s.metadata.name for s in (await SandboxInstance.list()).data]
    await asyncio.gather(*(SandboxInstance.delete(n) for n in left if n.startswith("py-")))


def sandboxes(one):
    async def expose():
        ports = (await SandboxInstance.get("py-red")).spec.runtime.ports
        equal([p.target for p in ports], [3000], "ports")

    async def fetch():  # the server runs since process/wait-for-ports
        assert "<p>" in (await one["red"].fetch(3000)).text

    async def fetch_path():
        equal((await one["red"].fetch(3000, "/src/main.py")).text, "run()", "the file")

    async def fetch_method():
        await one["red"].process.exec({"command": ECHO, "name": "echo", "wait_for_ports": [3200]})
        answer = await one["red"].fetch(3200, "/api/data", method="POST", json={"key": "value"})
        equal(answer.json(), {"key": "value"}, "the answer")

    async def url():
        there = f"{one['red'].metadata.url}/port/3000/index.html"
        async with httpx.AsyncClient() as client:
            answer = await client.get(there, headers={"Authorization": f"Bearer {os.environ['BL_API_KEY']}"})
            equal(answer.text, "<p>", "the file")
            equal((await client.get(there)).status_code, 401, "without a key")

    async def create():
        policy = ExpirationPolicy(
            type_=ExpirationPolicyType.TTL_IDLE, value="24h", action=ExpirationPolicyAction.DELETE
        )
        sandbox = await SandboxInstance.create(
            {"name": "py-brief", "image": "blaxel/base-image:latest", "memory": 512, "region": REGION,
             "ports": [{"target": 3000}], "ttl": "24h", "lifecycle": SandboxLifecycle(expiration_policies=[policy])}
        )
        equal(sandbox.spec.runtime.ttl, "24h", "its life")
        left = (await SandboxInstance.get("py-brief")).expires_in
        assert 86_000 < left <= 86_400, left

    async def update_ttl():
        sandbox = await SandboxInstance.update_ttl("py-brief", "30m")
        equal(sandbox.spec.runtime.ttl, "30m", "its life")

    async def update_lifecycle():
        policy = {"type": "ttl-max-age", "value": "30m", "action": "delete"}
        lifecycle = SandboxLifecycle.from_dict({"expirationPolicies": [policy]})
        await SandboxInstance.update_lifecycle("py-brief", lifecycle)
        policies = (await SandboxInstance.get("py-brief")).spec.lifecycle.expiration_policies
        equal([p.to_dict() for p in policies], [policy], "policies")

    async def update_network(client):
        async def rules_after(call, value):
            result = getattr(client, call)("py-brief", value)
            sandbox = await result if asyncio.iscoroutine(result) else result
            return sandbox.spec.to_dict().get("network")

        network = {"allowedDomains": ["a.test"], "proxy": {"routing": [{"destinations": ["a.test"], "headers": {"A": "1"}, "workspaceSecrets": []}]}}
        calls = {"update_network": SandboxUpdateNetwork(network=network), "update_lifecycle": None, "update_ttl": None,
                 "update_metadata": SandboxUpdateMetadata(labels={"a": "b"}), "update_envs": {"A": "1"}}
        equal([name for name in dir(client) if name.startswith("update")], sorted(calls), "the update calls")
        for call, value in calls.items():
            equal(await rules_after(call, value), network, f"the rules after {call}")
        equal(await rules_after("update_network", SandboxUpdateNetwork()), None, "the cleared rules")

    async def update_envs():
        async def values_after(envs, replace=False):
            sandbox = await SandboxInstance.update_envs("py-brief", envs, replace=replace)
            await sandbox.wait(interval=100)
            return (await sandbox.process.exec({"command": 'echo "$A,$B,$HIDDEN"', "wait_for_completion": True})).logs.strip()

        equal(await values_after([{"name": "HIDDEN", "value": "kept", "secret": True}]), "1,,kept", "after an addition")
        equal(await values_after({"A": None, "B": "2"}), ",2,kept", "after an update that sends the secret's mask")
        equal(await values_after({}, replace=True), ",,", "after the removal of all")

    async def happens():
        await SandboxInstance.update_ttl("py-brief", "1s")
        await gone("py-brief")

    return [
        ("ports/expose", expose),
        ("ports/fetch", fetch),
        ("ports/fetch-path", fetch_path),
        ("ports/fetch-method", fetch_method),
        ("ports/url", url),
        ("expiration/create", create),
        ("expiration/update-ttl", update_ttl),
        ("expiration/update-lifecycle", update_lifecycle),
        ("network/update", lambda: update_network(SandboxInstance)),
        ("network/update-sync", lambda: update_network(SyncSandboxInstance)),
        ("envs/update", update_envs),
        ("expiration/happens", happens),
        ("expiration/date-comes", lambda: gone("py-dated")),
    ]
