// Creates the sandbox that the argument names, with a volume and a drive. The test reads the times.

import { SandboxInstance, VolumeInstance } from "@blaxel/core";
import { run } from "./cases.mjs";

let sandbox;
const done = await run([
  ["connect", () => VolumeInstance.get("warm")],
  ["create", async () => {
    sandbox = await SandboxInstance.create({ name: process.argv[2], image: "busybox", memory: 192, volumes: [{ name: "warm", mountPath: "/v" }] });
  }],
  ["mount", () => sandbox.drives.mount({ driveName: "warm", mountPath: "/d" })],
]);
process.stdout.write(JSON.stringify({ done }) + "\n");
process.exit(0); // the client keeps connections open
