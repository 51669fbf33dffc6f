// Gives each agent a fork of a project, then reviews, merges and undoes their work.
// docs/guide/python-and-typescript.md says how to generate agentdrive.d.ts.

import { DriveInstance, SandboxInstance } from "@blaxel/core";
import createClient from "openapi-fetch";
import type { paths } from "./agentdrive.js";

const project = "shop-ts";
const agents = { // a shell command stands for each agent
  price: "sed -i s/10/12/ src/price.txt",
  readme: "echo '# Shop' >README.md",
  discount: "sed -i s/10/8/ src/price.txt",
};
const api = createClient<paths>({ baseUrl: process.env.BL_API_URL, headers: { Authorization: `Bearer ${process.env.BL_API_KEY}` } });
const inProject = { path: { driveName: project } };

function checked<T>(result: { data?: T; error?: { message: string } }): T {
  if (result.error) throw new Error(result.error.message);
  return result.data as T;
}

async function runAgent(name: string, command: string): Promise<string> {
  const fork = `${project}-${name}`;
  checked(await api.POST("/drives/{driveName}/fork", { params: inProject, body: { targetName: fork } }));
  const sandbox = await SandboxInstance.create({ name: fork, memory: 512 });
  try {
    await sandbox.drives.mount({ driveName: fork, mountPath: "/work" });
    const { exitCode, logs } = await sandbox.process.exec({ command, workingDir: "/work", waitForCompletion: true });
    if (exitCode !== 0) throw new Error(`${name} failed: ${logs}`);
  } finally {
    await sandbox.delete();
  }
  return fork;
}

await DriveInstance.create({ name: project });
checked(await api.PUT("/drives/{driveName}/retention", { params: inProject, body: { keep: "1d" } })); // undo needs a history
checked(await api.PUT("/drives/{driveName}/content", {
  params: { ...inProject, query: { path: "/src/price.txt" } },
  body: "10\n",
  bodySerializer: (body) => body, // the default would send JSON
}));

for (const fork of await Promise.all(Object.entries(agents).map(([name, command]) => runAgent(name, command)))) {
  const path = { driveName: fork };
  const query = { gitignore: true, exclude: [".git"] };
  console.log(checked(await api.GET("/drives/{driveName}/diff.patch", { params: { path, query }, parseAs: "text" })));
  const merge = await api.POST("/drives/{driveName}/merge", { params: { path }, body: {} });
  if (merge.error && "conflicts" in merge.error) {
    console.log(fork, "was not merged:", merge.error.conflicts?.map((c) => c.path));
  } else {
    checked(merge);
  }
}

const undo = checked(await api.POST("/drives/{driveName}/undo", { params: inProject, body: { by: `merge/${project}-price` } }));
console.log("files changed back:", undo.modified);
