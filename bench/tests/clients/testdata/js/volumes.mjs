import { SandboxInstance, VolumeInstance } from "@blaxel/core";
import { assert, equal, refused } from "./cases.mjs";
import { shell } from "./drives.mjs";

const name = "js-volume";
const attach = (sandbox, readOnly = false) =>
  SandboxInstance.create({ name: sandbox, memory: 512, snapshotEnabled: false, volumes: [{ name, mountPath: "/data", readOnly }] });

async function fails(action, text) {
  const why = await refused(action, text);
  assert(why.includes(text), why);
}

export const volumes = [
  ["volume/create", async () => {
    await VolumeInstance.create({ name, size: 16, region: "us-pdx-1" });
    equal((await VolumeInstance.createIfNotExists({ name, size: 99 })).size, 16, "size");
    assert((await VolumeInstance.list()).data.some((v) => v.name === name), "not listed");
  }],
  ["volume/fill", async () => {
    const out = await shell(await attach("js-writer"), "echo kept >/data/file; head -c 20M /dev/zero >/data/big");
    assert(out.includes("No space left on device"), out);
  }],
  ["volume/attached", async () => {
    await fails(() => attach("js-second"), "attached to sandbox:js-writer");
    await fails(() => VolumeInstance.delete(name), "attached to sandbox:js-writer");
    await SandboxInstance.delete("js-writer");
  }],
  ["volume/resize", async () => {
    await fails(() => VolumeInstance.update(name, { size: 8 }), "cannot shrink");
    equal((await VolumeInstance.update(name, { size: 48 })).size, 48, "size");
    equal(await shell(await attach("js-second"), "head -c 20M /dev/zero >/data/big && cat /data/file"), "0 kept", "after growing");
    await SandboxInstance.delete("js-second");
  }],
  ["volume/read-only", async () => {
    const out = await shell(await attach("js-viewer", true), "grep -q kept /data/file && rm /data/file");
    assert(out.includes("Read-only file system"), out);
    await SandboxInstance.delete("js-viewer");
  }],
  ["volume/delete", async () => {
    await VolumeInstance.delete(name);
    await fails(() => attach("js-second"), "not found");
  }],
];
