import { DriveInstance, SandboxInstance } from "@blaxel/core";
import { assert, equal, refused, until } from "./cases.mjs";

const region = "us-was-1"; // as the documentation has it; here it is an alias

const mount = (sandbox, driveName, mountPath, more = {}) => sandbox.drives.mount({ driveName, mountPath, ...more });

export async function shell(sandbox, command) {
  const p = await sandbox.process.exec({ command, waitForCompletion: true });
  return `${p.exitCode} ${p.logs ?? ""}`.trim();
}

export const drives = (one) => [
  ["drive/create", async () => {
    const drive = await DriveInstance.create({
      name: "js-work", region, displayName: "Work of many", labels: { env: "dev", project: "atlas" },
    });
    equal([drive.name, drive.displayName], ["js-work", "Work of many"], "the drive");
    equal((await DriveInstance.get("js-work")).metadata.labels, { env: "dev", project: "atlas" }, "labels");
  }],
  ["drive/create-if-not-exists", async () => {
    const wanted = { name: "js-work", region };
    equal((await DriveInstance.createIfNotExists(wanted)).displayName, "Work of many", "the drive that is there");
    equal((await DriveInstance.createIfNotExists({ name: "js-new", region })).name, "js-new", "a new one");
  }],
  ["drive/mount", async () => {
    const sandbox = await SandboxInstance.get("js-red");
    const answer = await mount(sandbox, "js-work", "/mnt/data", { drivePath: "/" });
    assert(answer.success, JSON.stringify(answer));
    await mount(sandbox, "js-work", "/mnt/data", { drivePath: "/" }); // once more without harm
    await sandbox.fs.write("/mnt/data/kept.txt", "kept");
  }],
  ["drive/mount-subdirectory", async () => {
    await mount(one.red, "js-work", "/app/project", { drivePath: "/projects/alpha" });
    await one.red.fs.write("/app/project/plan.txt", "alpha");
    equal(await one.red.fs.read("/mnt/data/projects/alpha/plan.txt"), "alpha", "the file from the root of the drive");
  }],
  ["drive/list-mounted", async () => {
    const mounts = await one.red.drives.list();
    equal(mounts.map((m) => [m.driveName, m.mountPath, m.drivePath]).sort(), [
      ["js-work", "/app/project", "/projects/alpha"], ["js-work", "/mnt/data", "/"],
    ], "mounts");
  }],
  ["drive/list", async () => {
    const names = (await DriveInstance.list()).data.map((d) => d.metadata?.name ?? d.name);
    assert(names.includes("js-work") && names.includes("js-new"), `drives: ${names}`);
  }],
  ["drive/share", async () => {
    await mount(one.blue, "js-work", "/alpha", { drivePath: "/projects/alpha" });
    await mount(one.green, "js-work", "/beta", { drivePath: "/projects/beta" });
    for (const round of [1, 2, 3]) { // red writes the whole drive
      const command = `echo ${round} >/mnt/data/projects/alpha/n && echo ${-round} >/mnt/data/projects/beta/n`;
      equal(await shell(one.red, command), "0", "writing");
      equal(await one.blue.fs.read("/alpha/n"), `${round}\n`, "the first subtree");
      equal(await one.green.fs.read("/beta/n"), `${-round}\n`, "the second subtree");
    }
    equal(await shell(one.blue, "ls /alpha"), "0 n\nplan.txt", "no more than the subtree");
  }],
  ["drive/watch-others", async () => { // red writes, blue is told
    const events = [];
    const handle = one.blue.fs.watch("/alpha", (e) => events.push(e));
    let n = 0;
    try {
      await until("an event", async () => {
        const news = events.some((e) => e.path === "/alpha" && e.name.startsWith("news"));
        if (!news) await one.red.fs.write(`/mnt/data/projects/alpha/news${n++}`, "text");
        return news;
      });
    } finally {
      handle.close();
    }
  }],
  ["drive/read-only", async () => {
    await mount(one.green, "js-work", "/mnt/ro", { readOnly: true });
    equal(await one.green.fs.read("/mnt/ro/kept.txt"), "kept", "the file");
    const said = await shell(one.green, "echo no >/mnt/ro/kept.txt");
    assert(/denied|Read-only|Permission/.test(said), said);
  }],
  ["drive/permissions", async () => {
    await DriveInstance.create({
      name: "js-ruled", region, permissions: [
        { labels: { team: "red" }, mode: "read-write", path: "/" },
        { labels: { team: "blue" }, mode: "read", path: "/public" },
      ],
    });
    await mount(one.red, "js-ruled", "/mnt/ruled");
    equal(await shell(one.red, "mkdir -p /mnt/ruled/public && echo all >/mnt/ruled/public/f && echo own >/mnt/ruled/f"), "0", "writing");
    await mount(one.blue, "js-ruled", "/mnt/ruled", { drivePath: "/public" });
    equal(await one.blue.fs.read("/mnt/ruled/f"), "all\n", "what the rule opens");
    const said = await shell(one.blue, "echo no >/mnt/ruled/f");
    assert(/denied|Read-only|Permission/.test(said), said);
    const why = await refused(() => mount(one.green, "js-ruled", "/mnt/ruled"), "a mount that no rule allows");
    assert(/denied|Permission/.test(why), why);
  }],
  ["drive/unmount", async () => {
    await one.red.drives.unmount("/mnt/data");
    equal((await one.red.drives.list()).some((m) => m.mountPath === "/mnt/data"), false, "still mounted");
    await refused(() => one.red.fs.read("/mnt/data/kept.txt"), "reading what is not mounted");
  }],
  ["drive/full-example", async () => {
    const drive = await DriveInstance.createIfNotExists({ name: "js-storage", region });
    const config = { name: "js-agent", image: "blaxel/base-image:latest", memory: 512, region };
    const sandbox = await SandboxInstance.createIfNotExists(config);
    await sandbox.drives.mount({ driveName: drive.name, mountPath: "/mnt/storage", drivePath: "/" });
    await sandbox.fs.write("/mnt/storage/hello.txt", "written by an agent");
    equal(await sandbox.fs.read("/mnt/storage/hello.txt"), "written by an agent", "the file");
    equal((await sandbox.drives.list()).length, 1, "mounts");
  }],
  ["drive/outlives-sandbox", async () => {
    await SandboxInstance.delete("js-agent");
    const config = { name: "js-agent", image: "blaxel/base-image:latest", memory: 512, region };
    const next = await SandboxInstance.createIfNotExists(config);
    await refused(() => next.fs.read("/mnt/storage/hello.txt"), "reading before the drive is mounted");
    await next.drives.mount({ driveName: "js-storage", mountPath: "/mnt/storage" });
    equal(await next.fs.read("/mnt/storage/hello.txt"), "written by an agent", "the file of the one before");
    await next.delete();
  }],
  ["drive/delete", async () => {
    await DriveInstance.delete("js-new");
    await refused(() => DriveInstance.get("js-new"), "getting a deleted drive");
    await (await DriveInstance.get("js-storage")).delete();
    await until("the drive is gone from the list", async () =>
      !(await DriveInstance.list()).data.some((d) => (d.metadata?.name ?? d.name) === "js-storage"));
  }],
];
