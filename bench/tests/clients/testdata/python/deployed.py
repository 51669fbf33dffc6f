"""Calls the agent and the function of docs/examples, which the test has deployed."""

import asyncio
import json

from blaxel.core import bl_agent, bl_tools, client
from blaxel.core.client.api.agents import get_agent, list_agent_revisions, update_agent
from cases import equal, run, until


async def release():
    return json.loads(await bl_agent("counter").arun({}))["release"]


async def rollback():
    equal(await release(), 2, "release")
    agent = await get_agent.asyncio("counter", client=client)
    revisions = await list_agent_revisions.asyncio("counter", client=client)
    agent.spec.revision.active = next(r.id for r in revisions if r.previous_active)
    await update_agent.asyncio("counter", client=client, body=agent)

    async def rolled_back():
        return await release() == 1

    await until("release 1", rolled_back)


async def tools():
    [tool] = (await bl_tools(["notes"]).initialize()).get_tools()
    result = await tool.coroutine(text="from the client")
    equal(result.content[0].text, "from the client\n", "notes")


asyncio.run(run([("agent", rollback), ("function", tools)]))
