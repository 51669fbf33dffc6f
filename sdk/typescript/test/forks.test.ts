import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { AgentDriveError, CommandError, Drive, NotFoundError } from "agentdrive";
import { exists, repository } from "./helpers.js";

describe("forks", { concurrency: true }, () => {
  test("a long command", async () => {
    await using drive = await Drive.temporary();
    assert.equal((await drive.run("sleep 62; echo done")).stdout, "done\n");
  });

  test("review, merge and undo", async () => {
    await using drive = await Drive.temporary();
    const local = repository();
    await drive.upload(local);
    const first = await drive.fork(), second = await drive.fork("Second try!");
    assert.equal((await first.run("echo 12 >price; echo exit >.git/hooks/pre-commit; pwd")).stdout, `${local}\n`);
    await second.run("echo 8 >price; mkdir built; cd built; seq 1500 | xargs touch");
    assert.deepEqual((await second.diff({ gitignore: true })).map((c) => [c.kind, c.path]), [["modified", "/price"]]);
    assert.equal((await second.diff()).length, 1502);
    assert.match(await first.patch({ exclude: [".git"] }), /-10\n\+12\n/);

    const merged = await first.merge();
    assert.deepEqual([merged.modified, merged.leftOutGitPrograms], [1, ["/.git/hooks/pre-commit"]]);
    const conflicts = [{ path: "/price", ours: "modified", theirs: "modified" }];
    await assert.rejects(second.merge(), { name: "MergeConflictError", conflicts });
    assert.equal((await second.merge({ prefer: "theirs", dryRun: true })).applied, false);
    assert.deepEqual((await drive.log({ by: first })).map((e) => [e.via, e.path]), [[`merge/${first.name}`, "/price"]]);
    assert.equal((await second.log({ limit: 150 })).length, 150);
    assert.equal((await drive.undo(first)).modified, 1);
    assert.equal((await drive.run("cat price; test ! -e .git/hooks/pre-commit")).stdout, "10\n");
  });

  test("commands and files", async () => {
    await using drive = await Drive.temporary();
    const sandbox = await drive.sandbox({ path: "/srv/app", memory: 256 });
    await sandbox.write("a dir/100%?#", Uint8Array.of(255, 0));
    assert.deepEqual([...await sandbox.read("/srv/app/a dir/100%?#")], [255, 0]);
    await assert.rejects(sandbox.read("a dir"), /is a directory/);
    const result = await sandbox.run('pwd; echo "$WORD" >&2; exit 3', { cwd: "a dir", env: { WORD: "it's" }, check: false });
    assert.deepEqual([result.exitCode, result.stdout, result.stderr], [3, "/srv/app/a dir\n", "it's\n"]);
    await assert.rejects(sandbox.run("sleep 600", { timeout: 0.5 }), /killed after its timeout/);
  });

  test("closing ends a running command", async () => {
    await using drive = await Drive.temporary();
    const sandbox = await drive.sandbox(), running = assert.rejects(sandbox.run("touch /tmp/up; sleep 600"), AgentDriveError);
    await sandbox.run("until test -e /tmp/up; do sleep 0.1; done");
    await drive.close();
    await running;
  });

  test("clean-up after an exception", async () => {
    for (let run = 0; run < 2; run++) { // the second run finds no name taken
      const names = { fork: "", kept: "", sandbox: "" };
      await assert.rejects(async () => {
        await using project = await Drive.open("typescript-rerun", { create: true });
        const fork = await project.fork("attempt"), kept = await project.fork("attempt");
        await kept.keep();
        const sandbox = await kept.sandbox();
        Object.assign(names, { fork: fork.name, kept: kept.name, sandbox: sandbox.name });
        await sandbox.run("false");
      }, CommandError);
      assert.deepEqual([await exists("drives", names.fork), await exists("sandboxes", names.sandbox)], [false, false]);
      await (await Drive.open(names.kept)).delete();
    }
    const project = await Drive.open("typescript-rerun"), pending = project.fork();
    await project.delete();
    assert.equal(await exists("drives", (await pending).name), false);
    await assert.rejects(Drive.open("typescript-rerun"), NotFoundError);
  });
});
