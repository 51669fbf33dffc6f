// What the documentation of the public client shows, done with the client.
// DESIGN.md has the table of snippets and cases.

import { run } from "./cases.mjs";
import { drives } from "./drives.mjs";
import { files } from "./files.mjs";
import { previews } from "./previews.mjs";
import { processes } from "./processes.mjs";
import { dated, remove, sandboxes, start } from "./sandboxes.mjs";
import { schedules } from "./schedules.mjs";
import { volumes } from "./volumes.mjs";

const one = {}; // the sandboxes that all cases use, by what they are for

const done = await run([
  ["start", () => start(one)],
  ["expiration/date", dated],
  ...drives(one),
  ...files(one),
  ...processes(one),
  ...previews(one),
  ...schedules(one),
  ...sandboxes(one),
  ...volumes,
  ["end", remove],
]);
process.stdout.write(JSON.stringify({ done }) + "\n");
process.exit(0); // the client keeps connections open
