// Replaces the network rules of a running sandbox.

import { SandboxInstance } from "@blaxel/core";
import { equal, run } from "./cases.mjs";

const done = await run([
  ["update", async () => {
    const network = { proxy: { forbiddenDomains: ["api.test"] } };
    await SandboxInstance.updateNetwork("fenced", { network });
    equal((await SandboxInstance.get("fenced")).spec.network, network, "the rules");
  }],
]);
process.stdout.write(JSON.stringify({ done }) + "\n");
process.exit(0); // the client keeps connections open
