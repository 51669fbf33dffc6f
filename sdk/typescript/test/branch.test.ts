import assert from "node:assert/strict";
import { test } from "node:test";
import { Drive, NotFoundError } from "agentdrive";
import { directory, repository, shell } from "./helpers.js";

test("branch", async () => {
  await using drive = await Drive.temporary();
  const home = repository(), agent = directory();
  await drive.upload(home);
  const fork = await drive.fork(), name = `agentdrive/${fork.name}`;
  shell(home, `cp -a . '${agent}'; mkdir sub`);
  const work = (script: string) => {
    shell(agent, script);
    return fork.upload(agent, { force: true });
  };
  const refused = async (message: RegExp, name?: string, source = fork) => {
    const before = shell(home, "git for-each-ref");
    await assert.rejects(source.branch(home, { name }), { name: "BranchError", message });
    assert.equal(shell(home, "git for-each-ref"), before);
  };

  await work("echo 12 >price; git commit -qam two; head -c 3000000 /dev/urandom >new; echo >built; git init -q nested");
  const branch = await fork.branch(`${home}/sub`);
  assert.deepEqual([branch.name, branch.commits, branch.leftOut], [name, 2, ['the nested repository "/nested"']]);
  assert.equal(shell(home, `git ls-tree --name-only ${name}; git status -s; cat price`), ".gitignore\nnew\nprice\n10\n");
  assert.equal((await fork.branch(home)).moved, false);

  shell(home, `git merge ${name}; git switch -q ${name}; echo >mine; git add mine; git commit -qm mine`);
  await work("echo newer >new");
  await refused(/is checked out/);
  shell(home, "git switch -q main");
  assert.equal((await fork.branch(home)).commits, 2);
  assert.equal(shell(home, `git merge -q ${name}; cat mine new`), "\nnewer\n");

  shell(home, `git switch -q ${name}; echo 1 >price; git commit -qam cheap; git switch -q main`);
  await work("echo 99 >price");
  await refused(/conflict/);
  await refused(/another drive/, name, drive);
  await refused(/did not make it/, "main");
  await refused(/does not allow/, "-x");
  await work("tree=$(printf '40000 tree %s\\t.git' $(git write-tree) | git mktree); git update-ref HEAD $(git commit-tree -p HEAD -m hooks $tree)");
  await refused(/hasDotgit/, "hostile");
  await assert.rejects(fork.branch(home, { name: "other", path: "/missing" }), NotFoundError);
});
