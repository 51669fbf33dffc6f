// Creates a model with the public client, and calls it as its framework adapters do.

import { createModel, deleteModel, getModelMetadata, listMcpHubDefinitions, settings } from "@blaxel/core";
import { equal, run } from "./cases.mjs";

const done = await run([
  ["model", async () => {
    await createModel({ body: { metadata: { name: "js" }, spec: { integrationConnections: ["openai"], runtime: { model: "small" } } }, throwOnError: true });
    equal((await getModelMetadata("js")).spec.runtime.type, "openai", "type");
    const response = await fetch(`${settings.runUrl}/${settings.workspace}/models/js/v1/chat/completions`, {
      method: "POST", headers: { authorization: "Bearer replaced", ...settings.headers }, body: JSON.stringify({ messages: [] }),
    });
    equal((await response.json()).choices[0].message.content, "Hello world", "reply");
    await deleteModel({ path: { modelName: "js" }, throwOnError: true });
  }],
  ["hub", async () => equal((await listMcpHubDefinitions()).data[0].image, "blaxel/code-mode:latest", "image")],
]);
process.stdout.write(JSON.stringify({ done }) + "\n");
process.exit(0); // the client keeps connections open
