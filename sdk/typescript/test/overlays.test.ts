import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { ConflictError, Drive } from "agentdrive";
import { exists, repository } from "./helpers.js";

const changed = async (fork: Drive) => (await fork.diff()).map((change) => change.path).sort();

describe("overlays", { concurrency: true }, () => {
  test("commits", async () => {
    await using drive = await Drive.temporary();
    const local = repository();
    await drive.upload(local);
    const overlay = await drive.overlay({ memory: 256, size: "64MiB", warm: true });
    assert.equal((await overlay.run("echo 12 >price; touch built notes; pwd")).stdout, `${local}\n`);
    const fork = await overlay.commit({ gitignore: true, exclude: ["notes"] });
    assert.deepEqual(await changed(fork), ["/price"]);
    assert.equal(await overlay.commit({ path: "/notes" }), fork);
    assert.deepEqual(await changed(fork), ["/notes", "/price"]);
    await fork.run("touch theirs");
    await assert.rejects(overlay.commit(), ConflictError);
    await (await overlay.commit({ prefix: "second" })).close();
    const third = await overlay.commit();
    await overlay.close();
    assert.deepEqual(await changed(third), ["/built", "/notes", "/price"]);
    assert.equal((await third.merge()).modified, 1);
    await drive.close();
    assert.deepEqual([await exists("drives", fork.name), await exists("drives", third.name)], [false, false]);
  });

  test("the end of an overlay", async () => {
    await using drive = await Drive.temporary();
    const warnings: string[] = [];
    process.on("warning", ({ message }) => message.includes(drive.name) && warnings.push(message));
    await drive.client.call("POST", `${drive.client.url}/drives/${drive.name}/snapshots`, { body: { name: "empty" } });
    await drive.run("touch later");
    const lost = await drive.overlay({ snapshot: "empty" });
    await lost.run("test ! -e later && touch lost");
    await lost.close();

    const unwanted = await drive.overlay({ commitAtEnd: "all" });
    await unwanted.run("touch unwanted");
    await unwanted.discard();
    assert.equal(await exists("drives", unwanted.commitTo ?? ""), false);

    const kept = await drive.overlay({ commitAtEnd: "gitignore" });
    await kept.run("echo built >.gitignore; touch built");
    await kept.close();
    const fork = await Drive.open(kept.commitTo ?? "");
    assert.deepEqual(await changed(fork), ["/.gitignore"]);
    await fork.delete();
    assert.deepEqual(warnings, [`discarded the uncommitted changes of sandbox ${lost.name} in /work`]);
  });
});
