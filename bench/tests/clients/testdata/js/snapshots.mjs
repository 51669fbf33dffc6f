// Snapshots and forks: the client mounts them, and plain HTTP does what it has no calls for.

import { DriveInstance, SandboxInstance, VolumeInstance } from "@blaxel/core";
import { assert, equal, refused, run, until } from "./cases.mjs";
import { shell } from "./drives.mjs";

const headers = { Authorization: `Bearer ${process.env.BL_API_KEY}`, "Content-Type": "application/json" };

async function api(method, path, body, status = 200) {
  const response = await fetch(process.env.BL_API_URL + path, { method, headers, body: body && JSON.stringify(body) });
  const text = await response.text();
  equal(response.status, status, `${method} ${path}: ${text.slice(0, 500)}`);
  return text && JSON.parse(text);
}

let box;
const mount = (driveName, mountPath, drivePath) => box.drives.mount({ driveName, mountPath, drivePath });
const sh = async (command, output = "") => equal(await shell(box, command), `0 ${output}`.trim(), command);
const permit = (...permissions) => api("PUT", "/drives/tree", { metadata: {}, spec: { permissions } });

// isWatched checks that the watches on both mounts report an action's change of /sub/f, and go on.
async function isWatched(action) {
  const seen = new Set();
  const dirs = ["/all/sub", "/sub"];
  const watches = dirs.map((dir) => box.fs.watch(dir, (event) => seen.add(`${dir}/${event.name}`)));
  const sawAll = (name) => dirs.every((dir) => seen.has(`${dir}/${name}`));
  const probe = (name) => until(`the events of ${name}`, async () => {
    await sh(`touch /all/sub/${name} && sync /all/sub/${name} && rm /all/sub/${name}`);
    return sawAll(name);
  });
  await probe("before");
  seen.clear();
  await action();
  await until("the events of f", async () => sawAll("f"));
  await probe("after");
  for (const watch of watches) watch.close();
}

const done = await run([
  ["snapshot/mount", async () => {
    await DriveInstance.create({ name: "tree" });
    box = await SandboxInstance.create({ name: "forester", image: "blaxel/base-image:latest", memory: 256 });
    await mount("tree", "/all");
    await mount("tree", "/sub", "/sub");
    await sh("echo one >/sub/f; echo moved >/all/top; echo gone >/all/gone");
    await api("POST", "/drives/tree/snapshots", { name: "v1.0" });
    await sh("echo two >/sub/f; echo new >/sub/new");
    await mount("tree@v1.0", "/old");
    equal(await box.fs.read("/old/sub/f"), "one\n", "the snapshot's file");
    assert(/Read-only/.test(await shell(box, "touch /old/x")), "a snapshot can be written");
    assert((await box.drives.list()).some((m) => m.driveName === "tree@v1.0" && m.readOnly), "it is not listed as read-only");
    await api("DELETE", "/drives/tree/snapshots/v1.0", undefined, 409);
  }],
  ["snapshot/rollback", async () => {
    await isWatched(() => api("POST", "/drives/tree/snapshots/v1.0/restore"));
    await sh("cat /sub/f /all/sub/f; ls /sub", "one\none\nf");
  }],
  ["fork/diff", async () => {
    await api("POST", "/drives/tree/fork", { targetName: "branch" });
    await mount("branch", "/branch");
    await sh(String.raw`cd /branch; echo theirs >sub/f; mv top sub/top; echo on >>sub/top; rm gone; printf '\0' >bin; seq 99999 >big; echo x >"$(printf 'z\377')"`);
    const diff = async (query) => (await api("GET", `/drives/branch/diff?${query}`)).changes;
    const changes = await diff("");
    const patches = [];
    for (const c of changes) {
      const { patch, omitted } = await api("GET", `/drives/branch/patch?path=${(c.new ?? c.old).escapedPath}&oldPath=${c.old?.escapedPath ?? ""}`);
      patches.push([c.kind, c.path, omitted ?? patch.replace(/^@@.*\n/, "")]);
    }
    equal(patches, [
      ["added", "/big", "large"], ["added", "/bin", "binary"], ["removed", "/gone", "-gone\n"],
      ["modified", "/sub/f", "-one\n+theirs\n"], ["renamed", "/sub/top", " moved\n+on\n"], ["added", "/z\ufffd", "+x\n"],
    ], "the changes");
    equal((await diff("from=tree@v1.0&path=/sub")).map((c) => c.old?.path), ["/sub/f", null], "old paths within a subtree");
    await sh("ln -s .. /branch/sub/up");
    for (const route of ["diff", "patch"]) await api("GET", `/drives/branch/${route}?path=/sub/up/bin`, undefined, 404);
    await sh("rm /branch/sub/up");
    const { ownBytes, sharedBytes } = await api("GET", "/drives/branch/history?usage=true");
    assert(ownBytes > 500000 && sharedBytes < 100, `${ownBytes} own and ${sharedBytes} shared bytes`);
  }],
  ["fork/merge", async () => {
    await sh("echo ours >/sub/f");
    for (const dryRun of [true, false]) {
      const { code, conflicts } = await api("POST", "/drives/branch/merge", { dryRun }, 409);
      equal([code, conflicts], ["MERGE_CONFLICT", [{ path: "/sub/f", ours: "modified", theirs: "modified" }]], "the refusal");
    }
    equal((await api("POST", "/drives/branch/merge", { prefer: "theirs", dryRun: true })).applied, false, "a dry run is applied");
    await sh("cat /sub/*", "ours");
    await isWatched(() => api("POST", "/drives/branch/merge", { prefer: "theirs" }));
    await sh("echo more >>/sub/f; cat /all/sub/f /sub/top", "theirs\nmore\nmoved\non");
  }],
  ["fork/diff-pages", async () => {
    await sh("cd /branch; for i in $(seq 12); do mkdir $(printf %0250d $i); cd 0*; done; seq 400 | xargs touch");
    const pages = [];
    do pages.push(await api("GET", `/drives/branch/diff?cursor=${pages.at(-1)?.nextCursor ?? ""}`));
    while (pages.at(-1).nextCursor);
    equal([pages.length > 1, new Set(pages.flatMap((p) => p.changes.map((c) => c.path))).size], [true, 412], "several pages, and their paths");
  }],
  ["snapshot/rollback-removes-subtree", async () => {
    await mount("tree", "/late", "/late");
    await sh("echo late >/late/f");
    await api("POST", "/drives/tree/snapshots/v1.0/restore");
    await refused(() => box.fs.write("/late/g", "lost"), "writing into a removed directory");
    await box.drives.unmount("/late");
    await mount("tree", "/late", "/late");
    await sh("touch /late/g; ls /all/late", "g");
  }],
  ["snapshot/permissions", async () => {
    await permit({ path: "/sub" });
    await until("the mount of the snapshot ends", async () => !(await shell(box, "cat /old/sub/f")).startsWith("0"));
    await refused(() => box.fs.read("/old/top"), "reading outside the new rule");
    assert(/denied/.test(await refused(() => mount("tree@v1.0", "/whole"), "a mount outside the rule")), "the reason");
    await mount("tree@v1.0", "/part", "/sub");
    await sh("cat /part/f", "one");
    await api("DELETE", "/drives/tree/snapshots/v1.0?force=true", undefined, 204);
  }],
  ["volume/snapshots", async () => {
    const attach = async (...names) => {
      box = await SandboxInstance.create({ name: "forester", memory: 256, volumes: names.map((name) => ({ name, mountPath: `/${name}` })) });
    };
    const post = (path, body, status) => api("POST", `/volumes/log/${path}`, body, status);
    await box.delete();
    await VolumeInstance.create({ name: "log", size: 16 });
    await attach("log");
    await sh("echo one >/log/f");
    const snapshot = await post("snapshots", { name: "first" });
    equal([snapshot.size, snapshot.consistency], [16, "frozen"], "the snapshot");
    equal(await api("GET", "/volumes/log/snapshots"), [snapshot], "the list");
    await sh("echo two >/log/f");
    equal((await post("fork", { targetName: "log-now" })).state.consistency, "frozen", "the fork");
    await post("fork", { targetName: "log-then", snapshotId: "first" });
    for (const [path, body, status, pattern] of [
      ["snapshots", { name: "first" }, 409, /^volume "log" already has/],
      ["snapshots/first/restore", undefined, 409, /attached to sandbox:forester/],
      ["fork", { targetName: "log-now" }, 409, /exists/],
      ["fork", { targetName: "Log" }, 400, /not a valid/],
      ["fork", { targetName: "log-never", snapshotId: "absent" }, 404, /no snapshot/],
    ]) {
      const { message } = await post(path, body, status);
      assert(pattern.test(message), message);
    }
    await box.delete();
    await post("snapshots/first/restore");
    for (const status of [204, 404]) await api("DELETE", "/volumes/log/snapshots/first", undefined, status);
    await attach("log", "log-now", "log-then");
    await sh("cat /log/f /log-now/f /log-then/f", "one\ntwo\none");
  }],
  ["end", async () => {
    await box.delete();
    for (const name of ["log", "log-now", "log-then"]) await VolumeInstance.delete(name);
  }],
]);
process.stdout.write(JSON.stringify({ done }) + "\n");
process.exit(0); // the client keeps connections open
