// The drive, file, process and volume cases of main.mjs, for emulated virtual machines.

import { run } from "./cases.mjs";
import { drives } from "./drives.mjs";
import { files } from "./files.mjs";
import { processes } from "./processes.mjs";
import { remove, start } from "./sandboxes.mjs";
import { volumes } from "./volumes.mjs";

const one = {};
const all = [["start", () => start(one)], ...drives(one), ...files(one), ...processes(one), ...volumes, ["end", remove]];
const done = await run(all, 180_000);
process.stdout.write(JSON.stringify({ done }) + "\n");
process.exit(0); // the client keeps connections open
