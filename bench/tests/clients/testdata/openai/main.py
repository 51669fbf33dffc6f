"""The shell tool and the exposed ports of the OpenAI Agents SDK."""

import asyncio

import httpx
import loopback  # noqa: F401
from agents.extensions.sandbox.blaxel import BlaxelSandboxClient, BlaxelSandboxClientOptions
from agents.sandbox.capabilities.tools.shell_tool import ExecCommandArgs, ExecCommandTool
from cases import run, until

sessions = []


async def start():
    options = BlaxelSandboxClientOptions(name="openai", image="blaxel/py-app", memory=512, exposed_port_public=False)
    sessions.append(await BlaxelSandboxClient().create(options=options))
    await sessions[0].start()


async def shell():
    command = "echo $((6*7)) >answer; echo is-$(cat answer); python3 -m http.server 3000"
    output = await ExecCommandTool(session=sessions[0]).run(ExecCommandArgs(cmd=command, yield_time_ms=10000))
    assert "is-42" in output, output


async def port():
    endpoint = await sessions[0].resolve_exposed_port(3000)

    async def served():
        async with httpx.AsyncClient() as client:
            return "answer" in (await client.get(endpoint.url_for("http"))).text

    await until("the file listing", served)


asyncio.run(run([("start", start), ("shell", shell), ("port", port), ("end", lambda: sessions[0].aclose())]))
