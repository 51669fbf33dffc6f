"""The official OpenAI and Anthropic clients and the public Blaxel client, through the model gateway."""

import asyncio
import logging
import os

os.environ.update(
    BL_ENABLE_OPENTELEMETRY="true", BL_NAME="local", BL_TYPE="agent", OPENAI_AGENTS_DISABLE_TRACING="1",
    OTEL_EXPORTER_OTLP_ENDPOINT=os.environ["BL_API_URL"] + "/otlp",
)

import anthropic
import httpx
import openai
from blaxel.core import bl_tools, client
from blaxel.core.client import models
from blaxel.core.client.api.functions import list_functions
from blaxel.core.client.api.integrations import create_integration_connection, list_integration_connections
from blaxel.core.client.api.models import create_model, list_models, update_model
from blaxel.core.client.api.policies import create_policy, get_policy_usages, list_policies
from cases import equal, refused, run, until
from opentelemetry import trace
from opentelemetry.exporter.otlp.proto.http._log_exporter import OTLPLogExporter
from opentelemetry.sdk._logs import LoggerProvider, LoggingHandler
from opentelemetry.sdk._logs.export import SimpleLogRecordProcessor

KEY, MODELS = os.environ["BL_API_KEY"], os.environ["BL_RUN_URL"] + "/default/models/"
ASK = {"model": "ignored", "max_tokens": 50, "messages": [{"role": "user", "content": "Hi"}]}


async def used(name):
    usages = await get_policy_usages.asyncio("hundred", client=client)
    return next(m["tokens"]["total"] for m in usages.models if m["name"] == name)


async def manage():
    limit = {"type": "maxToken", "maxTokens": {"granularity": "month", "step": 1200, "total": 100}, "resourceTypes": ["model"]}
    await create_policy.asyncio(client=client, body=models.Policy.from_dict({"metadata": {"name": "hundred"}, "spec": limit}))
    spec = {"integration": "mistral", "secret": {"apiKey": "unused"}, "sandbox": False}
    await create_integration_connection.asyncio(client=client, body=models.IntegrationConnection.from_dict({"metadata": {"name": "m"}, "spec": spec}))
    for name, kind, model in [("gpt", "openai", "small"), ("claude", "anthropic", "small"), ("overloaded", "anthropic", "status-529")]:
        spec = {"integrationConnections": [kind], "runtime": {"type": kind, "model": model}}
        made = await create_model.asyncio(client=client, body=models.Model.from_dict({"metadata": {"name": name}, "spec": spec}))
        made.spec.policies = ["hundred"]
        await update_model.asyncio(name, client=client, body=made)
    equal({c.spec.secret["apiKey"] for c in await list_integration_connections.asyncio(client=client) if c.metadata.name != "collector"}, {"********"}, "secrets")
    equal(len((await list_models.asyncio(client=client)).data), 4, "models")
    equal((await list_policies.asyncio(client=client)).data[0].usage.models, 3, "users of the policy")
    equal((await list_functions.asyncio(client=client)).data[0].metadata.name, "pets", "function")


async def openai_client():
    chat = openai.AsyncOpenAI(base_url=MODELS + "gpt/v1", api_key=KEY).chat.completions
    reply = await chat.create(**ASK)
    equal((reply.model, reply.choices[0].message.content), ("small", "Hello world"), "reply")
    equal([c.choices[0].delta.content async for c in await chat.create(**ASK, stream=True)], ["Hello", " world"], "stream")
    chunks = [c async for c in await chat.create(**ASK, stream=True, stream_options={"include_usage": True})]
    equal(chunks[-1].usage.total_tokens, 20, "usage")
    await chat.create(**ASK)
    await chat.create(**ASK)
    why = await refused(chat.create(**ASK), "a request over the limit")
    assert why.startswith("RateLimitError") and "token limit of policy hundred" in why, why
    equal(await used("gpt"), 100, "tokens")


async def anthropic_client():
    def messages(name, key=KEY):
        return anthropic.AsyncAnthropic(base_url=MODELS + name, api_key=key, max_retries=0).messages

    equal((await messages("claude").create(**ASK)).content[0].text, "Hello world", "reply")
    async with messages("claude").stream(**ASK) as stream:
        equal([text async for text in stream.text_stream], ["Hello", " world"], "stream")

    async def counted():
        return await used("claude") == 40

    await until("40 tokens", counted)
    assert "529" in await refused(messages("overloaded").create(**ASK), "an overloaded provider")
    assert (await refused(messages("claude", "wrong").create(**ASK), "a wrong key")).startswith("AuthenticationError")


async def bl_model():
    from agents import Agent, Runner
    from blaxel.openai import bl_model

    equal((await Runner.run(Agent(name="a", model=await bl_model("chat")), "Hi")).final_output, "Hello world", "output")


async def telemetry():
    """blaxel sends the span. Its log processor does not load, so OpenTelemetry's own sends the record."""
    logs = LoggerProvider()
    logs.add_log_record_processor(SimpleLogRecordProcessor(OTLPLogExporter(headers={"Authorization": "Bearer " + KEY})))
    logging.getLogger("test").addHandler(LoggingHandler(logger_provider=logs))
    with trace.get_tracer("test").start_as_current_span("step") as span:
        logging.getLogger("test").warning("inside the step")
    trace.get_tracer_provider().force_flush()
    url = f"{os.environ['BL_API_URL']}/observability/traces/{span.get_span_context().trace_id:032x}"

    async def stored():
        found = httpx.get(url, headers={"Authorization": "Bearer " + KEY}).json()
        return found.get("logs") and found

    found = await until("the span and its log record", stored)
    equal((found["name"], found["workloadId"], found["logs"][0]["message"]), ("step", "local", "inside the step"), "trace")


async def code_mode():
    tools = {tool.name: tool for tool in (await bl_tools(["pets"]).initialize()).get_tools()}
    equal(sorted(tools), ["execute", "search"], "tools")
    equal((await tools["search"].coroutine(code="async () => Object.keys(spec.paths)")).content[0].text, '["/pets"]', "paths")


asyncio.run(run([(case.__name__, case) for case in (manage, openai_client, anthropic_client, bl_model, telemetry, code_mode)], limit=180))
