// Drives the console as a user would, and fails on script errors and foreign requests.

import { execFile } from "node:child_process";
import { promisify } from "node:util";
import puppeteer from "puppeteer-core";
import { assert, equal } from "./cases.mjs";

export const [part, chromium, binary, mount, examples, sandboxCount, screenshots] = process.argv.slice(2);
export const { BL_API_URL, BL_RUN_URL, BL_API_KEY } = process.env;
const { origin } = new URL(BL_API_URL);

export const cli = async (...args) => (await promisify(execFile)(binary, args)).stdout;
export const sh = (script) => promisify(execFile)("bash", ["-ec", script], { cwd: mount });

export async function api(method, route, body, key = BL_API_KEY) {
  const response = await fetch(BL_API_URL + route, { method, headers: { Authorization: `Bearer ${key}`, "Content-Type": "application/json" }, body: JSON.stringify(body) });
  if (!response.ok) throw new Error(`${response.status} ${await response.text()}`);
  return response.json();
}

export const browser = await puppeteer.launch({ executablePath: chromium, args: ["--no-sandbox"], pipe: true, timeout: 180_000 });
export const page = await browser.newPage();
page.setDefaultTimeout(60_000);
await page.setViewport({ width: 1280, height: 860 });

const faults = [];
page.on("pageerror", (error) => faults.push(error.stack));
page.on("console", (m) => m.type() === "error" && !m.text().startsWith("Failed to load resource") && faults.push(m.text()));
page.on("request", (r) => new URL(r.url()).origin === origin || faults.push(`request to ${r.url()}`));

export const open = (route) => page.goto(`${origin}/console/#${route}`);
export const texts = (selector) => page.$$eval(selector, (all) => all.map((e) => e.textContent));

export async function see(pattern, selector = "body") {
  const source = typeof pattern === "string" ? pattern.replace(/[^\w ]/g, "\\$&") : pattern.source;
  await page.waitForFunction((s, selector) => [...document.querySelectorAll(selector)].some((e) => RegExp(s).test(e.innerText)), { polling: 100 }, source, selector)
    .catch(async () => assert(false, `no ${pattern} in ${selector} of: ${await page.$eval("body", (e) => e.innerText.replace(/\s+/g, " ").slice(0, 1500))}`));
}

export async function click(text, scope = "body") {
  // Content that is still loading would move the element away from the pointer.
  const find = (text, scope) => !document.querySelector(".loading") && [...document.querySelectorAll(`${scope} :is(a, button:enabled)`)].find((e) => e.textContent === text || e.ariaLabel === text);
  const element = await page.waitForFunction(find, { polling: 100 }, text, scope).catch(() => assert(false, `nothing to click named ${text}`));
  await element.click();
}

export async function fill(selector, value) {
  await (await page.waitForSelector(selector)).evaluate((e) => { e.focus(); e.select(); });
  await page.keyboard.press("Backspace");
  await page.keyboard.sendCharacter(value);
}

// submit fills in the open dialog and presses its main button.
export async function submit(values = {}) {
  for (const [name, value] of Object.entries(values)) await fill(`dialog [name=${name}]`, value);
  await (await page.waitForSelector("dialog button:not([type])")).click();
}

export const closed = () => page.waitForSelector("dialog", { hidden: true })
  .catch(async () => assert(false, `the dialog stays open: ${await texts("dialog")}`));

export async function logIn(key = BL_API_KEY) {
  await fill("[name=key]", key);
  await page.keyboard.press("Enter");
}

export async function shot(name) {
  if (screenshots) await page.screenshot({ path: `${screenshots}/${name}.png` });
}

// checked adds to a case the checks that hold on every page.
export const checked = ([name, body]) => [name, async () => {
  try {
    await body();
  } catch (error) {
    await shot(`failed-${name}`);
    await page.evaluate("document.querySelector('dialog')?.close()");
    throw new Error([error.message, ...faults.splice(0)].join("\n"));
  }
  equal(faults.splice(0), [], "errors in the browser");
  equal(await page.evaluate("[window.injected, document.querySelector('main img, main script, main b')]"), [null, null], "injected markup");
}];
