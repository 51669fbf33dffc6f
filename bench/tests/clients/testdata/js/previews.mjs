import dns from "node:dns";
import { SandboxInstance, getTool } from "@blaxel/core";
import { assert, equal, refused } from "./cases.mjs";

// Not every resolver knows that *.localhost is the loopback. Custom domains point there too.
const { lookup } = dns;
dns.lookup = (host, ...rest) => lookup(/\.(localhost|owned\.test)$/.test(host) ? "127.0.0.1" : host, ...rest);

// The server on port 3000 runs since process/wait-for-ports.
export const previews = (one) => [
  ["previews/public", async () => {
    const spec = { port: 3000, public: true, prefixUrl: "my-prefix", responseHeaders: { "Access-Control-Allow-Origin": "https://app.test" } };
    const preview = await one.red.previews.createIfNotExists({ metadata: { name: "app" }, spec });
    const [url, gateway] = [new URL(preview.spec.url), new URL(process.env.BL_RUN_URL)];
    assert(/^my-prefix-default-\w+\.preview\.localhost$/.test(url.hostname) && url.protocol === gateway.protocol && url.port === gateway.port, url.href);
    const answer = await fetch(`${preview.spec.url}/src/main.js`);
    equal([await answer.text(), answer.headers.get("Access-Control-Allow-Origin")], ["run();", "https://app.test"], "response");
    await one.red.previews.delete("app");
    equal((await fetch(preview.spec.url)).status, 404, "after deletion");
  }],
  ["previews/private", async () => {
    const preview = await one.red.previews.create({ metadata: { name: "private" }, spec: { port: 3000, public: false } });
    const token = await preview.tokens.create(new Date(Date.now() + 600_000));
    const status = async (query) => (await fetch(`${preview.spec.url}/index.html${query}`)).status;
    equal([await status(""), await status(`?bl_preview_token=${token.value}`)], [401, 200], "without and with the token");
    await preview.tokens.delete(token.value);
    equal(await status(`?bl_preview_token=${token.value}`), 401, "with a deleted token");
  }],
  ["sessions", async () => {
    const session = await one.red.sessions.createIfExpired({ expiresAt: new Date(Date.now() + 7_200_000) });
    equal((await one.red.sessions.createIfExpired()).token, session.token, "the reused session");
    const browser = await SandboxInstance.fromSession(session);
    equal((await browser.process.exec({ command: "hostname", waitForCompletion: true })).logs, "js-red\n", "output");
    await one.red.sessions.delete(session.name);
    await refused(() => browser.fs.ls("/"), "a deleted session");
  }],
  ["mcp", async () => {
    const tool = (await getTool("sandbox/js-red")).find((t) => t.name === "processExecute");
    const result = await tool.call({ command: "hostname", waitForCompletion: true });
    equal(JSON.parse(result.content[0].text).logs, "js-red\n", "output");
  }],
];
