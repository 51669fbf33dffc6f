// The cases of main.mjs that apply under gVisor.

import { SandboxInstance } from "@blaxel/core";
import { assert, refused, run } from "./cases.mjs";
import { drives } from "./drives.mjs";
import { files } from "./files.mjs";
import { previews } from "./previews.mjs";
import { processes } from "./processes.mjs";
import { remove, sandboxes, start } from "./sandboxes.mjs";
import { upgrade } from "./upgrade.mjs";
import { volumes } from "./volumes.mjs";

const one = {};

const done = await run([
  ["start", () => start(one)],
  ...drives(one),
  ...files(one),
  ...processes(one),
  ...previews(one),
  ...sandboxes(one).filter(([name]) => name.startsWith("ports/") || name === "sandbox/unknown-user"),
  ...volumes,
  ["upgrade", upgrade],
  ["tun", async () => {
    const why = await refused(() => SandboxInstance.create({ name: "js-tun", extraArgs: { tun: "enabled" } }), "tun");
    assert(why.includes("gVisor"), why);
  }],
  ["end", remove],
]);
process.stdout.write(JSON.stringify({ done }) + "\n");
process.exit(0); // the client keeps connections open
