import assert from "node:assert/strict";
import { mkdirSync, writeFileSync } from "node:fs";
import { test } from "node:test";
import { Client, Drive } from "agentdrive";
import { directory } from "./helpers.js";

test("a key goes only to its URL", async () => {
  const { BL_API_URL: url = "", BL_API_KEY: key = "" } = process.env, config = directory();
  const account = (BL_API_URL: string, BL_API_KEY: string) => {
    Object.assign(process.env, { BL_API_URL, BL_API_KEY, XDG_CONFIG_HOME: config });
    return new Client();
  };
  assert.throws(() => account("", key), /no account/);
  mkdirSync(`${config}/agentdrive`);
  writeFileSync(`${config}/agentdrive/login.json`, JSON.stringify({ api_url: url, api_key: key, workspace: "default" }));
  assert.throws(() => account("http://127.0.0.1:1", ""), /BL_API_KEY is not;/);
  assert.throws(() => account("", "another"), /not the key of your login/);
  assert.throws(() => account("ftp://127.0.0.1", key), /not the URL/);
  await assert.rejects(Drive.temporary("a", { client: account(url, "another") }), { name: "APIError", status: 401 });
  assert.equal(account(url.replace(/v0$/, "console/ "), "").url, url);
  await using drive = await Drive.temporary("a", { client: account("", "") });
  assert.equal((await drive.run("echo from the login")).stdout, "from the login\n");
});

test("a key for HTTPS is not sent unencrypted", () => {
  const sandbox = { name: "a", workspace: "default", url: "http://127.0.0.1/default/sandboxes/a" };
  assert.throws(() => new Client({ url: "127.0.0.1", key: "key" }).sandboxURL(sandbox), /unencrypted/);
});
