// Snapshots, forks and archives of sandboxes.

import { SandboxInstance, Snapshot } from "@blaxel/core";
import { assert, equal, refused, run } from "./cases.mjs";
import { shell } from "./drives.mjs";

let box, first;

async function fails(action, text) {
  const why = await refused(action, text);
  assert(why.includes(text), why);
}

async function inFork({ name }, command, output) {
  equal(await shell(await SandboxInstance.get(name), command), `0 ${output}`, command);
  await SandboxInstance.delete(name);
}

const done = await run([
  ["snapshot/create", async () => {
    box = await SandboxInstance.create({ name: "sdkjs-source", memory: 512, envs: [{ name: "A", value: "a" }, { name: "B", value: "b" }] });
    await box.fs.write("/tmp/f", "one");
    first = await box.snapshots.create("sdkjs-first");
    equal([first.status, first.source.name, first.spec.memory], ["ready", "sdkjs-source", 512], "the snapshot");
    await box.fs.write("/tmp/f", "two");
    const second = await box.snapshot();
    equal((await box.snapshots.list()).map((s) => s.name), ["sdkjs-first", second.id], "the list");
    await box.snapshots.delete(second.id);
    await fails(() => box.snapshots.create("sdkjs-first"), "already has a snapshot");
  }],
  ["snapshot/fork", async () => {
    const fork = await box.fork("sdkjs-fork", { envs: [{ name: "B", value: "c" }] });
    equal([fork.type, fork.snapshotId], ["sandbox", ""], "the reply");
    await fails(() => box.fork("sdkjs-fork"), "already exists");
    await fails(() => box.fork("sdkjs-app", { targetType: "application" }), "applications");
    await inFork(fork, "echo $A$B $BL_NAME $(hostname) $(cat /tmp/f)", "ac sdkjs-fork sdkjs-fork two");
  }],
  ["snapshot/restore", async () => {
    equal((await box.snapshots.restore("sdkjs-first")).snapshotId, first.id, "the reply");
    equal(await box.fs.read("/tmp/f"), "one", "the file");
  }],
  ["snapshot/archive", async () => {
    await box.fs.write("/tmp/f", "three");
    await fails(() => box.unarchive(), "not archived");
    equal((await box.archive()).status, "ARCHIVED", "the status");
    await fails(() => box.archive(), "it is archived");
    equal((await SandboxInstance.updateMetadata("sdkjs-source", { labels: { a: "b" } })).status, "ARCHIVED", "after an update");
    equal((await SandboxInstance.createIfNotExists({ name: "sdkjs-source" })).status, "ARCHIVED", "createIfNotExists");
    equal((await box.unarchive()).status, "DEPLOYED", "the status");
    equal(await box.fs.read("/tmp/f"), "three", "the file");
  }],
  ["snapshot/outlives-sandbox", async () => {
    await box.delete();
    equal((await Snapshot.list({ q: "sdkjs-first" })).data.map((s) => [s.id, s.source.deleted]), [[first.id, true]], "the list");
    const fork = await (await Snapshot.get(first.id)).fork("sdkjs-fork");
    await first.delete();
    await fails(() => Snapshot.get(first.id), "not found");
    await inFork(fork, "cat /tmp/f", "one");
  }],
]);
process.stdout.write(JSON.stringify({ done }) + "\n");
process.exit(0); // the client keeps connections open
