import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import type { AddressInfo } from "node:net";
import { buffer } from "node:stream/consumers";
import { test } from "node:test";
import { AgentDriveError, Client, ConflictError, Drive, NotFoundError } from "agentdrive";
import { type Header, pack } from "tar-stream";
import { directory, repository, shell } from "./helpers.js";

test("round trip", async () => {
  await using drive = await Drive.temporary();
  const from = directory(), to = directory();
  shell(from, `mkdir empty d; echo one >d/f; ln d/f hard; ln -s /etc link; mkfifo pipe; : >nothing; head -c 3000001 /dev/urandom >large
    echo odd >"$(printf 'ä \\n%0200d' 1)"; chmod 751 d/f; chmod 500 d; find . -exec touch -hd @1700000000.25 {} +; touch -d @-2 large`);
  assert.deepEqual(await drive.upload(from, { path: "/a b/c" }), { files: 6, bytes: 3000009, skipped: ["pipe"] });
  const list = "find . -mindepth 1 ! -name pipe -printf '%p %y %m %n %T@ %l\\n' -type f -exec cksum {} \\; | sort";
  for (let round = 0; round < 2; round++) {
    assert.equal((await drive.download(to, { path: "/a b/c" })).files, 6);
    assert.equal(shell(to, list), shell(from, list));
  }
  await assert.rejects(drive.download(to, { path: "/missing" }), NotFoundError);

  shell(from, "touch -d @1700000000.123456789 nothing");
  await drive.upload(from);
  assert.equal((await drive.run("stat -c %.9Y nothing")).stdout, "1700000000.123456789\n");
  shell(from, "touch \"$(printf 'z\\377')\"");
  await assert.rejects(drive.upload(from), /not UTF-8/);
});

test("what an upload leaves out", async () => {
  await using drive = await Drive.temporary();
  const from = repository(), to = directory(), data = process.env.AGENTDRIVE_DATA ?? "";
  shell(from, `mkdir built data src; touch built/a built/tracked src/new src/built notes data/cluster.key data/identity.json
    git add -f built/tracked; git init -q inner; cd inner; echo own >.gitignore; touch own kept`);
  assert.deepEqual((await drive.upload(from, { gitignore: true, exclude: ["./notes"] })).skipped, ["data"]);
  await drive.download(to);
  const names = shell(to, "find . -name .git -prune -o -type f -printf '%P\\n' | LC_ALL=C sort | xargs");
  assert.equal(names, ".gitignore built/tracked inner/.gitignore inner/kept price src/new\n");
  for (const path of [data, `${data}/controlplane`]) await assert.rejects(drive.upload(path), /holds keys/);
  await assert.rejects(drive.upload(directory(), { gitignore: true }), /needs a repository/);
});

test("no commit leaves its branch", async () => {
  await using drive = await Drive.temporary();
  const local = repository();
  await drive.upload(local);
  shell(local, "echo 11 >price; git commit -qam local");
  await assert.rejects(drive.download(local), ConflictError);
  assert.equal(shell(local, "git log -1 --format=%s; git status --short"), "local\n");
  await assert.rejects(drive.upload(local), ConflictError);
  assert.equal((await drive.run("cat price")).stdout, "10\n");
  await drive.upload(local, { force: true });
  assert.equal((await drive.run("git log -1 --format=%s")).stdout, "local\n");
});

function archive(...members: [Header["type"], string, string?][]): Promise<Buffer> {
  const tar = pack();
  for (const [type, name, linkname] of members) tar.entry({ type, name, linkname }, "");
  tar.entry({ type: "directory", name: "./" }, "");
  tar.finalize();
  return buffer(tar as AsyncIterable<Uint8Array>);
}

test("a bad download changes nothing", async () => {
  const root = directory(), outside = `${root}/outside`, files = "find . -type f -printf '%p %s %n\\n' | sort; ls -A to";
  const before = shell(root, `mkdir to outside; echo kept | tee to/f >outside/f; ln -s ../outside to/old; ${files}`);
  let answer: Buffer = Buffer.from("{}"), cut = false;
  await using server = createServer((_, response) => {
    if (cut) response.write(answer, () => response.destroy());
    else response.end(answer);
  }).listen(0, "127.0.0.1");
  await once(server, "listening");
  const drive = await Drive.open("d", { client: new Client({ url: `http://127.0.0.1:${(server.address() as AddressInfo).port}`, key: "key" }) });
  const whole = await archive(["file", "f"]), large = pack();
  large.entry({ name: "f" }, "x".repeat(5000));
  large.finalize();
  const withinFile = (await buffer(large as AsyncIterable<Uint8Array>)).subarray(0, 2048);
  for (answer of [
    Buffer.alloc(0),
    whole.subarray(0, 512),
    whole.subarray(0, 700),
    withinFile,
    await archive(["file", "../../outside/f"]),
    await archive(["file", `${outside}/f`]),
    await archive(["symlink", "new", outside], ["file", "new/f"]),
    await archive(["link", "hard", "../../outside/f"]),
    await archive(["file", "f"], ["directory", "old"], ["file", "old/f"]),
  ]) {
    for (cut of [false, true]) {
      await assert.rejects(drive.download(`${root}/to`), AgentDriveError);
      assert.equal(shell(root, files), before);
    }
  }
});
