// The cases of TestExamples. The arguments are rules.json and the directory of TXT records.

import { readFileSync, writeFileSync } from "node:fs";
import * as bl from "@blaxel/core";
import { assert, equal, refused, run, until } from "./cases.mjs";
import "./previews.mjs";
import { upgrade } from "./upgrade.mjs";

const { CodeInterpreter, SandboxInstance } = bl;
const [rules, txt] = process.argv.slice(2);
const region = "us-was-1";

const api = async (call, options) => (await call({ ...options, throwOnError: true })).data;
const sh = async (sandbox, command) => (await sandbox.process.exec({ command, waitForCompletion: true })).logs;
const has = (text, part) => assert(text.includes(part), `${JSON.stringify(text)} lacks ${part}`);

async function using(settings, body) {
  const sandbox = await SandboxInstance.create({ memory: 512, region, ...settings });
  try {
    await body(sandbox);
  } finally {
    await sandbox.delete();
  }
}

const done = await run([
  ["sandbox/life", async () => {
    const settings = { name: "js-life", image: "blaxel/base-image:latest", memory: 4096, labels: { env: "dev" }, region, ports: [{ target: 3000, protocol: "HTTP" }] };
    await (await SandboxInstance.createIfNotExists(settings)).fs.write("/mark", "kept");
    equal(await (await SandboxInstance.createIfNotExists(settings)).fs.read("/mark"), "kept", "the same sandbox");
    const listed = (await SandboxInstance.list()).data.filter((s) => s.metadata.labels?.env === "dev");
    equal(listed.map((s) => [s.metadata.name, s.spec.region]), [["js-life", region]], "by label");
    await until("standby", async () => (await SandboxInstance.get("js-life")).sandbox.state === "STANDBY");
    equal(await (await SandboxInstance.get("js-life")).fs.read("/mark"), "kept", "after standby");
    await (await SandboxInstance.get("js-life")).delete();
    await until("its end", async () => !(await SandboxInstance.list()).data.some((s) => s.metadata.name === "js-life"));
  }],
  ["sandbox/upgrade", upgrade],
  ["regions", async () => {
    const { regions } = await api(bl.getConfiguration);
    assert(regions.length > 0 && regions.every((r) => r.proxyAvailable && r.egressAvailable), JSON.stringify(regions));
    equal((await api(bl.listPublicIps, { query: { region } }))[region].ipv4Cidrs, ["203.0.113.1/32"], "public addresses");
  }],
  ...JSON.parse(readFileSync(rules)).map(({ name, network, checks }) => [`rules/${name}`, () => using({ name: `js-${name}`, network }, async (sandbox) => {
    for (const [command, want] of checks) has(await sh(sandbox, command), want);
    const shown = (await SandboxInstance.get(`js-${name}`)).spec.network;
    equal([shown.allowedDomains, shown.proxy?.bypass], [network.allowedDomains, network.proxy?.bypass], "the lists");
    equal((shown.proxy?.routing ?? []).map((r) => [r.destinations, r.headers, r.secrets]), (network.proxy?.routing ?? []).map((r) => [r.destinations, r.headers, undefined]), "the routes");
  })]),
  ["egress-gateway", async () => {
    const path = { vpcName: "default", gatewayName: "js" }, egress = { mode: "dedicated", gateway: "js" };
    await api(bl.createEgressGateway, { path, body: { metadata: { name: "js" }, spec: { region } } });
    const order = (name) => api(bl.createEgressIp, { path, body: { metadata: { name }, spec: { ipFamily: "IPv4" } } });
    const addresses = [(await order("a")).spec.publicIp, (await order("b")).spec.publicIp];
    has(await refused(() => order("c"), "a third address"), "--egress-addresses");
    const source = (sandbox) => sh(sandbox, "curl -s remote.test");
    await using({ name: "js-direct", network: { egress } }, (direct) => using({ name: "js-filtered", network: { egress, allowedDomains: ["remote.test"] } }, async (filtered) => {
      equal([await source(direct), await source(filtered)], addresses, "source addresses");
      await SandboxInstance.updateNetwork("js-filtered", { network: {} });
      equal(await source(filtered), addresses[1], "without rules");
      equal(await api(bl.getEgressGatewayUsage), { js: ["js-direct", "js-filtered"] }, "usage");
      has(await refused(() => api(bl.deleteEgressGateway, { path }), "deleting a gateway in use"), "delete it first");
    }));
    await using({ name: "js-shared" }, async (shared) => equal(await source(shared), "203.0.113.1", "the shared address"));
    await api(bl.deleteEgressGateway, { path });
  }],
  ["custom-domain", () => using({ name: "js-domain" }, async (sandbox) => {
    const path = { domainName: "js.owned.test" }, preview = { metadata: { name: "api" }, spec: { port: 443, public: false, customDomain: "shop.js.owned.test" } };
    const { spec } = await api(bl.createCustomDomain, { body: { metadata: { name: path.domainName }, spec: { region } } });
    equal((await api(bl.verifyCustomDomain, { path })).spec.status, "failed", "without the record");
    await refused(() => sandbox.previews.create(preview), "a preview on an unverified domain");
    for (const [name, value] of Object.entries(spec.txtRecords)) writeFileSync(`${txt}/${name}`, value);
    equal((await api(bl.verifyCustomDomain, { path })).spec.status, "verified", "with the record");
    const made = await sandbox.previews.createIfNotExists(preview), token = await made.tokens.create(new Date(Date.now() + 600_000));
    has(made.spec.url, "://shop.js.owned.test:");
    equal((await fetch(`${made.spec.url}/health?bl_preview_token=${token.value}`)).status, 200, "the preview");
    await sandbox.previews.delete("api");
    await api(bl.deleteCustomDomain, { path });
  })],
  ...["MORPH", "RELACE"].map((provider) => [`codegen/${provider}`, () => {
    const envs = [{ name: `${provider}_API_KEY`, value: provider }, { name: `${provider}_BASE_URL`, value: "https://api.test" }];
    return using({ name: "js-codegen", envs }, async (sandbox) => {
      await sandbox.codegen.fastapply("/tmp/a.ts", "// add a function");
      equal(await sandbox.fs.read("/tmp/a.ts"), `merged for Bearer ${provider}`, "the file");
      const tools = (await bl.getTool("sandboxes/js-codegen")).filter((t) => t.name.startsWith("codegen"));
      equal(tools.length, 9, "codegen tools");
      await tools.find((t) => t.name === "codegenEditFile").call({ targetFile: "/tmp/b.ts", codeEdit: "x" });
      has(await sandbox.fs.read("/tmp/b.ts"), "merged");
    });
  }]),
  ["nextjs", () => using({ name: "js-next", image: "blaxel/nextjs:latest", memory: 4096, ports: [{ name: "preview", target: 3000 }] }, async (sandbox) => {
    const session = await sandbox.sessions.create({ expiresAt: new Date(Date.now() + 86_400_000) });
    const preview = await sandbox.previews.create({ metadata: { name: "app" }, spec: { port: 3000, public: true } });
    const browser = await SandboxInstance.fromSession(JSON.parse(JSON.stringify(session)));
    await browser.process.exec({ name: "dev", command: "npm run dev", workingDir: "/blaxel/app", waitForPorts: [3000] });
    const page = async () => (await fetch(preview.spec.url)).text();
    has(await page(), "Edit src/app/page.tsx");
    await browser.fs.write("/blaxel/app/src/app/page.tsx", "export default function Home() { return <p>second version</p> }");
    await until("the new page", async () => (await page()).includes("second version"));
  })],
  ["interpreter", async () => {
    const interpreter = await CodeInterpreter.create({ name: "js-jupyter", region });
    const first = await interpreter.runCode("x = 41; print('out'); x + 1");
    equal([first.logs.stdout.join(""), first.results[0].text, first.executionCount], ["out\n", "42", 1], "the execution");
    const context = await interpreter.createCodeContext({ cwd: "/tmp" });
    equal((await interpreter.runCode("x", { context })).error.name, "NameError", "in another context");
    await refused(() => interpreter.runCode("import time; time.sleep(600)", { timeout: 2 }), "a timeout");
    equal((await interpreter.runCode("x")).results[0].text, "41", "after an interrupt");
    await interpreter.delete();
  }],
], 180_000);
process.stdout.write(JSON.stringify({ done }) + "\n");
process.exit(0); // the client keeps connections open
