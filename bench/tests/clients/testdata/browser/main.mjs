// Loads a private preview of Vite in Chromium, and waits for a hot reload.

import puppeteer from "puppeteer-core";
import { equal, run } from "./cases.mjs";

const { BL_API_URL, BL_RUN_URL, BL_API_KEY } = process.env;
const send = async (method, url, body) => {
  const response = await fetch(url, { method, headers: { Authorization: `Bearer ${BL_API_KEY}` }, body: JSON.stringify(body) });
  if (!response.ok) throw new Error(await response.text());
  return response.json();
};
const sandbox = `${BL_RUN_URL}/default/sandboxes/vite`;
const write = (name, content) => send("PUT", `${sandbox}/filesystem//app/${name}`, { content });
const show = (text) => write("main.js", `document.body.textContent = "${text}"; import.meta.hot.accept();`);

const browser = await puppeteer.launch({ executablePath: process.argv[2], args: ["--no-sandbox"], timeout: 180_000 });
const done = await run([
  ["server", async () => {
    await write("index.html", '<body><script type="module" src="/main.js"></script>');
    await show("before");
    await send("POST", `${sandbox}/process`, { command: "node node_modules/vite/bin/vite.js --port 3000", workingDir: "/app", waitForPorts: [3000], keepAlive: true });
  }],
  ["hot-reload", async () => {
    const previews = `${BL_API_URL}/sandboxes/vite/previews`;
    const { url } = (await send("POST", previews, { metadata: { name: "dev" }, spec: { port: 3000 } })).spec;
    const { token } = (await send("POST", `${previews}/dev/tokens`, { metadata: {}, spec: {} })).spec;
    const page = await browser.newPage();
    const connected = new Promise((resolve) => page.on("console", (m) => m.text().includes("[vite] connected") && resolve()));
    equal((await page.goto(url)).status(), 401, "without the token");
    await page.goto(`${url}/?bl_preview_token=${token}`);
    await page.waitForFunction('document.body.textContent === "before"');
    await connected;
    await page.evaluate("window.kept = true");
    await show("after");
    await page.waitForFunction('document.body.textContent === "after"');
    equal(await page.evaluate("window.kept"), true, "the page was not loaded again");
  }],
]);
await browser.close();
process.stdout.write(JSON.stringify({ done }) + "\n");
