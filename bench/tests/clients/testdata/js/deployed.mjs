// Calls the stdio function and the job that the test has deployed.

import { blJob, getTool } from "@blaxel/core";
import { equal, run } from "./cases.mjs";

const done = await run([
  ["function", async () => {
    const [tool] = await getTool("shout");
    equal((await tool.call({ text: "hello" })).content[0].text, "HELLO", "result");
  }],
  ["job", async () => {
    const job = blJob("noop");
    const execution = await job.waitForExecution(await job.run([{ n: 1 }, { n: 2 }]), { interval: 200 });
    equal([execution.status, execution.stats.success], ["succeeded", 2], "result");
  }],
]);
process.stdout.write(JSON.stringify({ done }) + "\n");
process.exit(0); // the client keeps connections open
