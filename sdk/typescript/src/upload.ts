// Turns a local directory into a tar stream.

import { execFile } from "node:child_process";
import { type BigIntStats, createReadStream, lstatSync, readdirSync, readFileSync, readlinkSync, statSync } from "node:fs";
import { join, resolve } from "node:path";
import { pipeline } from "node:stream/promises";
import { promisify } from "node:util";
import { type Header, pack } from "tar-stream";
import { inDataDir, isDataDir } from "./datadir.js";
import { AgentDriveError } from "./errors.js";

const smallFile = 256 << 10;

export interface UploadOptions {
  /** The directory in the drive. The default is "/". */
  path?: string;
  /** Leave out what git ignores. */
  gitignore?: boolean;
  /** Paths below the local directory. */
  exclude?: string[];
  /** Without it, a .git that the drive already has is a ConflictError. */
  force?: boolean;
}

/** One pass over a directory. It follows no symbolic link. Small files are read synchronously, which is several times faster. */
export class Archive {
  readonly skipped: string[] = [];
  readonly #pack = pack();
  readonly #excluded = new Set<string>();
  readonly #linked = new Map<string, string>();

  private constructor(readonly root: string, readonly gitignore: boolean) {}

  static async of(root: string, { gitignore = false, exclude = [] }: UploadOptions): Promise<Archive> {
    const archive = new Archive(root, gitignore), quoted = JSON.stringify(root);
    if (!statSync(root).isDirectory()) throw new AgentDriveError(`${quoted} is not a directory`);
    if (inDataDir(root)) throw new AgentDriveError(`${quoted} belongs to a data directory of Agent Drive, which holds keys`);
    for (const name of exclude) archive.#excluded.add(resolve(join(root, name)));
    if (gitignore) await archive.#excludeIgnored(root);
    if (archive.#excluded.has(root)) throw new AgentDriveError(`all of ${quoted} is ignored or excluded; upload it without that option`);
    return archive;
  }

  chunks(): AsyncIterable<Uint8Array> {
    this.#addDirectory(this.root, "").then(
      () => { this.#pack.finalize(); },
      (error: unknown) => { this.#pack.destroy(error as Error); },
    );
    return this.#pack as AsyncIterable<Uint8Array>;
  }

  async #excludeIgnored(cwd: string): Promise<void> {
    const args = ["ls-files", "-z", "--others", "--ignored", "--exclude-standard", "--directory"];
    const { stdout } = await promisify(execFile)("git", args, { cwd, maxBuffer: Infinity }).catch((cause: unknown) => {
      throw new AgentDriveError(`gitignore needs a repository at ${JSON.stringify(cwd)}: ${(cause as Error).message.trim()}`, { cause });
    });
    for (const name of stdout.split("\0").filter(Boolean)) this.#excluded.add(resolve(cwd, name));
  }

  async #addDirectory(directory: string, prefix: string): Promise<void> {
    // .git comes first, so that the server refuses an existing repository before it replaces any file there.
    const names = readdirSync(directory).sort((a, b) => Number(b === ".git") - Number(a === ".git"));
    if (this.gitignore && prefix && names[0] === ".git") await this.#excludeIgnored(directory); // git does not look into another repository
    for (const name of names) {
      if (!this.#excluded.has(join(directory, name))) await this.#add(join(directory, name), prefix + name);
    }
  }

  async #add(path: string, name: string): Promise<void> {
    const info = lstatSync(checkUTF8(path), { bigint: true }), id = [info.dev, info.ino].join(), first = this.#linked.get(id);
    const header = { name, mode: Number(info.mode), pax: { mtime: paxTime(info) } };
    if (info.isDirectory() && !isDataDir(path)) {
      await this.#write({ ...header, type: "directory" });
      await this.#addDirectory(path, `${name}/`);
    } else if (info.isSymbolicLink()) {
      await this.#write({ ...header, type: "symlink", linkname: checkUTF8(readlinkSync(path)) });
    } else if (!info.isFile()) {
      this.skipped.push(name);
    } else if (first) {
      await this.#write({ ...header, type: "link", linkname: first });
    } else {
      if (info.nlink > 1) this.#linked.set(id, name);
      await (info.size <= smallFile ? this.#write(header, readFileSync(path)) : this.#writeLarge(header, path, Number(info.size)));
    }
  }

  #write(header: Partial<Header> & { name: string }, content: Uint8Array = new Uint8Array()): Promise<void> {
    return new Promise((resolve, reject) => {
      this.#pack.entry(header, content, (error) => {
        if (error) reject(error);
        else resolve();
      }).on("error", reject);
    });
  }

  async #writeLarge(header: { name: string }, path: string, size: number): Promise<void> {
    const entry = this.#pack.entry({ ...header, size });
    await pipeline(createReadStream(path, { end: size - 1 }), entry as unknown as NodeJS.WritableStream);
  }
}

/** A Date would lose the nanoseconds. */
function paxTime({ mtimeNs }: BigIntStats): string {
  const digits = (mtimeNs < 0 ? -mtimeNs : mtimeNs).toString().padStart(10, "0");
  return `${mtimeNs < 0 ? "-" : ""}${digits.slice(0, -9)}.${digits.slice(-9)}`;
}

/** Node.js and tar-stream replace the bytes that they cannot decode, which would rename the file. */
export function checkUTF8(path: string): string {
  if (path.includes("\uFFFD")) throw new AgentDriveError(`${JSON.stringify(path)} is not UTF-8; rename it, or use \`agentdrive cp\``);
  return path;
}
