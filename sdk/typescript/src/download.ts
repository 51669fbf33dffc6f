// Extracts a drive's tar stream. A drive's files are untrusted, so nothing may be written through a link.

import * as fs from "node:fs";
import { basename, join } from "node:path";
import { pipeline } from "node:stream/promises";
import { extract, type Header } from "tar-stream";
import { inDataDir, isDataDir } from "./datadir.js";
import { AgentDriveError, ConflictError } from "./errors.js";
import type { Transfer } from "./results.js";
import { checkUTF8 } from "./upload.js";

/** Changes no file of target until the whole stream has arrived, and nothing is in the way. */
export async function download(open: () => Promise<AsyncIterable<Uint8Array>>, target: string, force: boolean): Promise<Transfer> {
  if (inDataDir(target)) throw new AgentDriveError(`${JSON.stringify(target)} belongs to a data directory of Agent Drive; choose another target`);
  fs.mkdirSync(target, { recursive: true });
  using temporary = fs.mkdtempDisposableSync(join(target, ".agentdrive-"));
  const staging = new Staging(temporary.path);
  await staging.receive(await open());
  for (const [from, to] of [...moves(staging.root, target, force)]) fs.renameSync(from, to);
  for (const [name, header] of [...staging.directories].reverse()) setAttributes(join(target, name), header);
  return staging.result;
}

/** A new directory in which no name is ever replaced. So a path that was created as a directory stays one. */
class Staging {
  readonly directories = new Map<string, Header>();
  readonly result: Transfer = { files: 0, bytes: 0, skipped: [] };

  constructor(readonly root: string) {}

  async receive(chunks: AsyncIterable<Uint8Array>): Promise<void> {
    const entries = extract();
    const feeding = Promise.allSettled([pipeline(chunks, entries as unknown as NodeJS.WritableStream)]); // its error also ends the loop
    const cutOff = (cause?: unknown) => new AgentDriveError("the download was cut off, and no file was changed; repeat it", { cause });
    let complete = false;
    try {
      for await (const entry of entries) {
        complete = entry.header.name === "./";
        if (!complete) await this.#add(entry.header, entry as AsyncIterable<Uint8Array>);
        entry.resume();
      }
    } catch (error) {
      throw error instanceof AgentDriveError || (error as NodeJS.ErrnoException).syscall ? error : cutOff(error);
    } finally {
      await feeding;
    }
    if (!complete) throw cutOff();
  }

  #path(name: string): string {
    const slash = name.lastIndexOf("/"), base = checkUTF8(name).slice(slash + 1);
    if ((slash >= 0 && !this.directories.has(name.slice(0, slash))) || ["", ".", ".."].includes(base) || basename(base) !== base) {
      throw new AgentDriveError(`the archive's path ${JSON.stringify(name)} does not stay within the target`);
    }
    return join(this.root, name);
  }

  async #add(header: Header, content: AsyncIterable<Uint8Array>): Promise<void> {
    const name = header.name.replace(/\/$/, ""), path = this.#path(name);
    if (header.type === "directory") {
      fs.mkdirSync(path, 0o700);
      this.directories.set(name, header);
      return;
    }
    if (header.type === "symlink") {
      fs.symlinkSync(checkUTF8(header.linkname), path);
    } else if (header.type === "link" && fs.lstatSync(this.#path(header.linkname)).isFile()) {
      fs.linkSync(this.#path(header.linkname), path);
    } else if (header.type === "file") {
      await writeNewFile(path, content);
    } else {
      this.result.skipped.push(name);
      return;
    }
    setAttributes(path, header);
    this.result.files++;
    this.result.bytes += header.size;
  }
}

async function writeNewFile(path: string, content: AsyncIterable<Uint8Array>): Promise<void> {
  const file = fs.openSync(path, "wx");
  try {
    for await (const chunk of content) fs.writeFileSync(file, chunk);
  } finally {
    fs.closeSync(file);
  }
}

function setAttributes(path: string, header: Header): void {
  if (header.type !== "symlink") fs.chmodSync(path, header.mode & (header.type === "directory" ? 0o7777 : 0o777)); // a program never gets setuid
  const mtime = (header.pax as { mtime?: string } | null)?.mtime ?? header.mtime; // Node.js keeps microseconds of it
  fs.lutimesSync(path, mtime, mtime);
}

/** Yields the renames that put the contents of source into target. */
function* moves(source: string, target: string, force: boolean): Generator<[string, string]> {
  for (const entry of fs.readdirSync(source, { withFileTypes: true })) {
    const from = join(source, entry.name), to = join(target, entry.name), old = fs.lstatSync(to, { throwIfNoEntry: false });
    const conflict = (reason: string) => new ConflictError(`${JSON.stringify(to)} ${reason}`, 409);
    if (old && entry.name.toLowerCase() === ".git" && !force) {
      throw conflict("exists, and overwriting it could take commits off their branches; make a branch instead, or set force");
    }
    if (old && old.isDirectory() !== entry.isDirectory()) throw conflict("is a directory on only one side; move it away");
    if (!old?.isDirectory()) yield [from, to];
    else if (isDataDir(to)) throw conflict("is a data directory of Agent Drive; choose another target");
    else yield* moves(from, to, force);
  }
}
