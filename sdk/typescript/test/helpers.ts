// These tests need a cluster. TestPackages in bench/tests/clients starts one, and runs them.

import { execFileSync } from "node:child_process";
import { mkdtempSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Client, NotFoundError } from "agentdrive";

export function shell(cwd: string, script: string): string {
  const identity = "export GIT_AUTHOR_NAME=a GIT_COMMITTER_NAME=a EMAIL=a@example.org";
  return execFileSync("sh", ["-ec", `${identity}; ${script}`], { cwd, encoding: "utf8" });
}

/** The Go test removes TMPDIR. */
export const directory = () => mkdtempSync(join(tmpdir(), "my shop "));

export function repository(): string {
  const path = directory();
  shell(path, "git init -qb main; echo 10 >price; echo built >.gitignore; git add .; git commit -qm one");
  return path;
}

export async function exists(collection: string, name: string): Promise<boolean> {
  const client = new Client();
  try {
    const { status } = await client.call<{ status: string }>("GET", `${client.url}/${collection}/${name}`);
    return !["DELETING", "TERMINATED"].includes(status);
  } catch (error) {
    if (error instanceof NotFoundError) return false;
    throw error;
  }
}
