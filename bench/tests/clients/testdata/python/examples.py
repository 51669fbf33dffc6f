"""The cases of TestExamples. The arguments are rules.json and the directory of TXT records."""

import asyncio
import json
import sys
from contextlib import asynccontextmanager
from datetime import datetime, timedelta, timezone
from functools import partial
from pathlib import Path

import httpx
import loopback  # noqa: F401
from blaxel.core import SandboxInstance, bl_tools
from blaxel.core.client import client, models
from blaxel.core.client.api.configurations import get_configuration
from blaxel.core.client.api.customdomains import create_custom_domain, delete_custom_domain, verify_custom_domain
from blaxel.core.client.api.public_ipslist import list_public_ips
from blaxel.core.client.api.vpcs import create_egress_gateway, create_egress_ip, delete_egress_gateway, list_all_egress_i_ps
from blaxel.core.sandbox import CodeInterpreter
from cases import equal, refused, run

RULES, TXT = map(Path, sys.argv[1:])
REGION = "us-was-1"


def has(text, part):
    assert part in text, f"{text!r} lacks {part!r}"


def soon():
    return datetime.now(timezone.utc) + timedelta(hours=24)


async def sh(sandbox, command):
    return (await sandbox.process.exec({"command": command, "wait_for_completion": True})).logs


async def get(url):
    async with httpx.AsyncClient(timeout=120) as http:
        return await http.get(url)


@asynccontextmanager
async def using(name, **settings):
    sandbox = await SandboxInstance.create({"name": f"py-{name}", "memory": 512, "region": REGION, **settings})
    try:
        yield sandbox
    finally:
        await sandbox.delete()


async def life():
    settings = {"name": "py-life", "image": "blaxel/base-image:latest", "memory": 4096, "labels": {"env": "dev"}, "region": REGION}
    await (await SandboxInstance.create_if_not_exists(settings)).fs.write("/mark", "kept")
    equal(await (await SandboxInstance.create_if_not_exists(settings)).fs.read("/mark"), "kept", "the same sandbox")
    found = await SandboxInstance.get("py-life")
    equal([found.metadata.labels["env"], found.spec.region], ["dev", REGION], "label and region")
    await found.delete()
    assert "py-life" not in [s.metadata.name for s in (await SandboxInstance.list()).data]


async def upgrade():
    async with using("upgraded") as sandbox:
        await sandbox.process.exec({"name": "sleeper", "command": "sleep 600"})
        await sandbox.system.upgrade(version="latest")
        has((await sandbox.system.upgrade(version="latest")).message, "up to date")
        equal((await sandbox.system.health()).upgrade_count, 1, "upgrades")
        await sandbox.process.kill("sleeper")
        equal((await sandbox.process.wait("sleeper")).status, "killed", "the process")


async def regions():
    listed = (await get_configuration.asyncio(client=client)).regions
    assert listed and all(r.proxy_available and r.egress_available for r in listed), listed
    equal((await list_public_ips.asyncio(client=client, region=REGION))[REGION].ipv_4_cidrs, ["203.0.113.1/32"], "public addresses")


async def rules(name, network, checks):
    async with using(name, network=network) as sandbox:
        for command, want in checks:
            has(await sh(sandbox, command), want)
        shown = (await SandboxInstance.get(f"py-{name}")).spec.network
        equal(shown.allowed_domains or None, network.get("allowedDomains"), "allowed domains")
        routes = [{k: v for k, v in r.items() if k != "secrets"} | {"workspaceSecrets": []} for r in network.get("proxy", {}).get("routing", [])]
        equal([r.to_dict() for r in shown.proxy and shown.proxy.routing or []], routes, "the routes")


async def egress_gateway():
    gateway = models.EgressGateway.from_dict({"metadata": {"name": "py"}, "spec": {"region": REGION}})
    await create_egress_gateway.asyncio("default", client=client, body=gateway)
    order = models.EgressIP.from_dict({"metadata": {"name": "a"}, "spec": {"ipFamily": "IPv4"}})
    address = (await create_egress_ip.asyncio("default", "py", client=client, body=order)).spec.public_ip
    async with using("direct", network={"egress": {"mode": "dedicated", "gateway": "py"}}) as sandbox:
        await SandboxInstance.update_ttl("py-direct", "1h")
        equal(await sh(sandbox, "curl -s remote.test"), address, "source address")
    await delete_egress_gateway.asyncio("default", "py", client=client)
    equal(await list_all_egress_i_ps.asyncio(client=client), [], "addresses")


async def custom_domain():
    name = "py.owned.test"
    made = await create_custom_domain.asyncio(client=client, body=models.CustomDomain.from_dict({"metadata": {"name": name}, "spec": {"region": REGION}}))
    for record, value in made.spec.txt_records.to_dict().items():
        (TXT / record).write_text(value)
    equal((await verify_custom_domain.asyncio(name, client=client)).spec.status, "verified", "status")
    async with using("domain") as sandbox:
        request = {"metadata": {"name": "api"}, "spec": {"port": 443, "public": True, "customDomain": name}}
        await refused(sandbox.previews.create(request), "a public preview of the sandbox API")
        request["spec"]["public"] = False
        preview = await sandbox.previews.create_if_not_exists(request)
        has(preview.spec.url, f".{name}:")
        token = await preview.tokens.create(soon())
        equal((await get(f"{preview.spec.url}/health?bl_preview_token={token.value}")).status_code, 200, "the preview")
    equal((await delete_custom_domain.asyncio(name, client=client)).metadata.name, name, "the deleted domain")


async def codegen(provider):
    envs = [{"name": f"{provider}_API_KEY", "value": provider}, {"name": f"{provider}_BASE_URL", "value": "https://api.test"}]
    async with using(provider.lower(), envs=envs) as sandbox:
        await sandbox.codegen.fastapply("/tmp/a.ts", "// add a function")
        equal(await sandbox.fs.read("/tmp/a.ts"), f"merged for Bearer {provider}", "the file")
        tools = {t.name: t for t in (await bl_tools([f"sandboxes/{sandbox.metadata.name}"]).initialize()).get_tools()}
        await tools["codegenEditFile"].coroutine(targetFile="/tmp/b.ts", codeEdit="x")
        has(await sandbox.fs.read("/tmp/b.ts"), "merged")


async def nextjs():
    async with using("next", image="blaxel/nextjs:latest", memory=4096, ports=[{"name": "preview", "target": 3000}]) as sandbox:
        session = await sandbox.sessions.create_if_expired({"expiresAt": soon()}, delta_seconds=60000)
        equal((await sandbox.sessions.create_if_expired({"expiresAt": soon()}, delta_seconds=60000)).token, session.token, "the reused session")
        browser = await SandboxInstance.from_session(session)
        await browser.process.exec({"command": "npm run dev", "working_dir": "/blaxel/app", "wait_for_ports": [3000]})
        spec = {"port": 3000, "public": True, "prefixUrl": "shop", "responseHeaders": {"Access-Control-Allow-Origin": "https://app.test"}}
        preview = await sandbox.previews.create({"metadata": {"name": "app"}, "spec": spec})
        has(preview.spec.url, "://shop-default-")
        response = await get(preview.spec.url)
        has(response.text, "Edit src/app/page.tsx")
        equal(response.headers["Access-Control-Allow-Origin"], "https://app.test", "the header")


async def interpreter():
    jupyter = await CodeInterpreter.create({"name": "py-jupyter", "region": REGION})
    first = await jupyter.run_code("import os, sys; print(os.environ['WORD'], file=sys.stderr); 6 * 7", envs={"WORD": "héllo"})
    equal(["".join(first.logs.stderr), first.results[0].text, first.execution_count], ["héllo\n", "42", 1], "the execution")
    equal((await jupyter.run_code("os.environ['WORD']")).error.name, "KeyError", "in the next execution")
    plot = await jupyter.run_code("import pandas; pandas.Series([1, 3, 2]).plot()")
    assert any(getattr(r, "png", "").startswith("iVBOR") for r in plot.results), vars(plot)
    context = await jupyter.create_code_context(cwd="/tmp")
    equal((await jupyter.run_code("import os; os.getcwd()", context=context)).results[0].text, "'/tmp'", "the directory")
    equal((await jupyter.run_code("os._exit(1)", context=context)).error.name, "KernelError", "a crash")
    equal((await jupyter.run_code("1 + 1", context=context)).results[0].text, "2", "after the crash")
    has(await refused(jupyter.run_code("1", language="cobol"), "an unknown language"), "use python")
    await jupyter.delete()


asyncio.run(run([
    ("sandbox/life", life), ("sandbox/upgrade", upgrade), ("regions", regions),
    *((f"rules/{r['name']}", partial(rules, **r)) for r in json.loads(RULES.read_text())),
    ("egress-gateway", egress_gateway), ("custom-domain", custom_domain),
    *((f"codegen/{p}", partial(codegen, p)) for p in ("MORPH", "RELACE")),
    ("nextjs", nextjs), ("interpreter", interpreter),
], limit=180))
