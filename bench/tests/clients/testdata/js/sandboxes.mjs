import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { readFileSync, readdirSync } from "node:fs";
import { createRequire } from "node:module";
import { dirname, join } from "node:path";
import { SandboxInstance, settings } from "@blaxel/core";
import { assert, equal, until } from "./cases.mjs";

const region = "us-pdx-1"; // as the documentation has it; here it is an alias

const image = "blaxel/node:latest"; // has Python and Node, to serve something on a port

export async function start(one) {
  const make = (team) => SandboxInstance.create({
    name: `js-${team}`, image, memory: 1024, region, labels: { team }, ports: [{ target: 3000 }],
  });
  [one.red, one.blue, one.green] = await Promise.all(["red", "blue", "green"].map(make));
}

// dated makes a sandbox that ends while the other cases run; the last looks.
export async function dated() {
  const expires = new Date(Date.now() + 10_000);
  const sandbox = await SandboxInstance.create({ name: "js-dated", image, memory: 512, region, expires });
  equal(sandbox.spec.runtime.expires, expires.toISOString(), "its end");
  const left = (await SandboxInstance.get("js-dated")).expiresIn;
  assert(left > 0 && left <= 10, `expires in ${left} s`);
}

// remove takes away every sandbox that a case has left.
export async function remove() {
  const left = (await SandboxInstance.list()).data.map((s) => s.metadata.name).filter((n) => n.startsWith("js-"));
  await Promise.all(left.map((n) => SandboxInstance.delete(n)));
}

const gone = (name) => until("its end", async () => {
  try {
    return (await SandboxInstance.get(name)).status === "TERMINATED";
  } catch (e) {
    if (e.code === 404) return true;
    throw e;
  }
});

export const sandboxes = (one) => [
  ["sandbox/extras", async () => {
    const envs = [{ name: "BIG", value: "x".repeat(4000) }];
    const sandbox = await SandboxInstance.create({ name: "js-extras", image, memory: 512, region, envs, extraArgs: { tun: "enabled" } });
    const { logs } = await sandbox.process.exec({ command: "grep -rl $BIG /var/secrets/bl-env; ls /dev/net", waitForCompletion: true });
    equal(logs, "/var/secrets/bl-env/env\ntun\n", "what it has");
    const updated = await SandboxInstance.updateMetadata("js-extras", { labels: { a: "b" } });
    equal(updated.spec.runtime.extraArgs, { tun: "enabled" }, "extraArgs after an update");
    await sandbox.delete();
  }],
  ["sandbox/unknown-user", async () => {
    const envs = [{ name: "BL_SANDBOX_USER", value: "stranger" }];
    const refusal = await SandboxInstance.create({ name: "js-stranger", image, memory: 512, region, envs }).catch((e) => e);
    assert(refusal.status_code === 400 && refusal.message.includes("no user 'stranger'"), JSON.stringify(refusal));
  }],
  ["ports/expose", async () => {
    const ports = (await SandboxInstance.get("js-red")).spec.runtime.ports;
    equal(ports.map((p) => p.target), [3000], "ports");
  }],
  ["ports/fetch", async () => { // the server runs since process/wait-for-ports
    const answer = await one.red.fetch(3000);
    assert((await answer.text()).includes("<p>"), `status ${answer.status}`);
  }],
  ["ports/fetch-path", async () => {
    equal(await (await one.red.fetch(3000, "/src/main.js")).text(), "run();", "the file");
  }],
  ["ports/url", async () => {
    const url = `${one.red.metadata.url}/port/3000/index.html`;
    const headers = { Authorization: `Bearer ${process.env.BL_API_KEY}` };
    equal(await (await fetch(url, { headers })).text(), "<p>", "the file");
    equal((await fetch(url)).status, 401, "without a key");
    assert(settings.workspace === process.env.BL_WORKSPACE, "another workspace");
  }],
  ["ports/websocket", async () => { // server and client are those of the package ws
    const require = createRequire(import.meta.url);
    const from = dirname(require.resolve("ws"));
    const names = ["package.json", "index.js", ...readdirSync(join(from, "lib")).map((f) => `lib/${f}`)];
    await one.red.fs.writeTree(names.map((path) => ({ path, content: readFileSync(join(from, path), "utf8") })), "/srv/ws");
    await one.red.fs.write("/srv/echo.js", `
      const { WebSocketServer } = require("/srv/ws");
      new WebSocketServer({ port: 3300 }).on("connection", (socket, request) => {
        socket.send(request.url);
        socket.on("message", (data, binary) => socket.send(data, { binary }));
      });`);
    await one.red.process.exec({ name: "socket", command: "node /srv/echo.js", waitForPorts: [3300] });

    const { WebSocket } = require("ws");
    const url = `${one.red.metadata.url.replace("http", "ws")}/port/3300/chat`;
    const socket = new WebSocket(`${url}?room=1&token=${process.env.BL_API_KEY}`);
    const [path] = await once(socket, "message");
    equal(path.toString(), "/chat?room=1", "what the server is asked for");
    for (const sent of ["text", randomBytes(300_000)]) {
      socket.send(sent);
      const [data, binary] = await once(socket, "message");
      assert(binary === (sent !== "text") && Buffer.from(sent).equals(data), `${data.length} other bytes`);
    }
    socket.close(4001, "enough");
    const [code, why] = await once(socket, "close");
    equal([code, why.toString()], [4001, "enough"], "the end");
    const [, answer] = await once(new WebSocket(url).on("error", () => {}), "unexpected-response");
    equal(answer.statusCode, 401, "without a key");
  }],
  ["expiration/create", async () => {
    const sandbox = await SandboxInstance.create({
      name: "js-brief", image: "blaxel/base-image:latest", memory: 512, region, ttl: "24h",
      ports: [{ target: 3000, protocol: "HTTP" }],
      lifecycle: { expirationPolicies: [{ type: "ttl-idle", value: "24h", action: "delete" }] },
    });
    equal(sandbox.spec.runtime.ttl, "24h", "its life");
    const left = (await SandboxInstance.get("js-brief")).sandbox.expiresIn;
    assert(left > 86_000 && left <= 86_400, `expires in ${left} s`);
  }],
  ["expiration/update-ttl", async () => {
    const sandbox = await SandboxInstance.updateTtl("js-brief", "30m");
    equal(sandbox.spec.runtime.ttl, "30m", "its life");
  }],
  ["expiration/update-lifecycle", async () => {
    const policy = { type: "ttl-max-age", value: "30m", action: "delete" };
    await SandboxInstance.updateLifecycle("js-brief", { expirationPolicies: [policy] });
    equal((await SandboxInstance.get("js-brief")).spec.lifecycle.expirationPolicies, [policy], "policies");
  }],
  ["network/update", async () => {
    const network = { allowedDomains: ["a.test"], proxy: { routing: [{ destinations: ["a.test"], headers: { A: "1" } }] } };
    const sandbox = await SandboxInstance.updateNetwork("js-brief", { network });
    const trust = await sandbox.process.exec({ command: 'test -s "$SSL_CERT_FILE"', waitForCompletion: true });
    equal(trust.exitCode, 0, "the test for the proxy's certificate");
    const others = { updateLifecycle: null, updateMetadata: { labels: { a: "b" } }, updateTtl: null };
    const calls = Object.getOwnPropertyNames(SandboxInstance).filter((name) => name.startsWith("update") && name !== "updateNetwork");
    equal(calls.sort(), Object.keys(others), "the other update calls");
    for (const call of calls) {
      equal((await SandboxInstance[call]("js-brief", others[call])).spec.network, network, `the rules after ${call}`);
    }
    assert(!(await SandboxInstance.updateNetwork("js-brief", {})).spec.network, "the rules were not cleared");
  }],
  ["expiration/happens", async () => {
    await SandboxInstance.updateTtl("js-brief", "1s");
    await gone("js-brief");
  }],
  ["expiration/date-comes", () => gone("js-dated")],
];
