import json
from datetime import datetime, timedelta, timezone

import httpx
import loopback  # noqa: F401
from blaxel.core import SandboxInstance, bl_tools
from cases import equal


def previews(one):
    async def private():  # the server runs since process/wait-for-ports
        preview = await one["red"].previews.create({"metadata": {"name": "app"}, "spec": {"port": 3000, "public": False}})
        token = await preview.tokens.create(datetime.now(timezone.utc) + timedelta(hours=2))
        equal((await preview.tokens.create_if_expired()).value, token.value, "the reused token")
        async with httpx.AsyncClient() as client:
            equal((await client.get(preview.spec.url)).status_code, 401, "without the token")
            response = await client.get(preview.spec.url, headers={"X-Blaxel-Preview-Token": token.value})
            equal(response.status_code, 200, "with the token")
        await one["red"].previews.delete("app")
        equal(await one["red"].previews.list(), [], "previews")

    async def sessions():
        session = await one["red"].sessions.create({"expires_at": datetime.now(timezone.utc) + timedelta(hours=1)})
        browser = await SandboxInstance.from_session(session)
        done = await browser.process.exec({"command": "hostname", "wait_for_completion": True})
        equal(done.logs, "py-red\n", "output")

    async def mcp():
        tools = {t.name: t for t in (await bl_tools(["sandbox/py-red"]).initialize()).get_tools()}
        result = await tools["fsReadFile"].coroutine(path="/etc/hostname")
        equal(json.loads(result.content[0].text)["content"], "py-red\n", "content")

    return [("previews/private", private), ("sessions", sessions), ("mcp", mcp)]
