"""Creates a sandbox with network rules, as the documentation does."""

import asyncio

from blaxel.core import SandboxInstance
from cases import equal, run


async def create():
    route = {"destinations": ["api.test"], "headers": {"Key": "{{SECRET:key}}"}, "secrets": {"key": "secret"}}
    network = {"allowedDomains": ["api.test"], "proxy": {"routing": [route]}}
    await SandboxInstance.create({"name": "fenced", "image": "blaxel/node", "memory": 512, "network": network})
    [shown] = (await SandboxInstance.get("fenced")).spec.network.proxy.routing
    equal(shown.to_dict(), {"destinations": ["api.test"], "headers": route["headers"], "workspaceSecrets": []}, "the route")
    await SandboxInstance.update_ttl("fenced", "1h")  # sends the rules back without their secrets


asyncio.run(run([("create", create)]))
