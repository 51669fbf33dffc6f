import { SandboxInstance } from "@blaxel/core";
import { assert, equal, refused } from "./cases.mjs";

// The test has replaced the host's program.
export async function upgrade() {
  const sandbox = await SandboxInstance.create({ name: "js-upgraded", memory: 512 });
  await sandbox.process.exec({ name: "ended", command: "echo before; exit 2", waitForCompletion: true });
  await sandbox.process.exec({ name: "counter", command: "i=0; until [ -e /stop ]; do i=$((i+1)); echo $i; [ $((i%50)) != 0 ] || sleep 0.01; done; exit 7" });
  await sandbox.process.exec({ name: "failing", command: "test -e /stop", restartOnFailure: true, maxRestarts: 100 });
  assert((await refused(() => sandbox.system.upgrade({ version: "v0.1.0" }), "an old version")).includes("latest"), "no advice");
  await sandbox.system.upgrade({ version: "latest" });
  const health = await (await sandbox.fetch(8080, "/health")).json();
  equal([health.upgradeCount, health.lastUpgrade.status], [1, "completed"], "health");
  equal((await sandbox.process.get("counter")).status, "running", "after the upgrade");
  await sandbox.fs.write("/stop", "");
  equal((await sandbox.process.wait("counter")).exitCode, 7, "exit code");
  const lines = (await sandbox.process.logs("counter", "stdout")).trim().split("\n");
  equal(lines.findIndex((line, i) => line !== String(i + 1)), -1, "first wrong line");
  equal((await sandbox.process.wait("failing")).status, "completed", "the restarted process");
  const ended = await sandbox.process.get("ended");
  equal([ended.exitCode, ended.logs], [2, "before\n"], "the earlier process");
  await sandbox.delete();
}
