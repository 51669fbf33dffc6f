// Drives and their forks.

import { realpath } from "node:fs/promises";
import { text } from "node:stream/consumers";
import { type Branch, type BranchOptions, BranchUpdate } from "./branch.js";
import { Client } from "./client.js";
import { download } from "./download.js";
import { ConflictError, NotFoundError } from "./errors.js";
import { Overlay, type OverlayOptions } from "./overlay.js";
import { Resource, temporaryLabel, uniqueName } from "./resource.js";
import type { Change, CommandResult, LogEntry, MergeResult, Transfer } from "./results.js";
import { type RunOptions, Sandbox, type SandboxOptions } from "./sandbox.js";
import { Archive, type UploadOptions } from "./upload.js";

export interface DiffOptions {
  path?: string;
  /** Leave out what the drive's .gitignore files match. */
  gitignore?: boolean;
  /** Lines of a .gitignore. */
  exclude?: string[];
}

export interface UndoOptions {
  since?: string;
  path?: string;
  /** Who wins conflicts. Ours is the drive that is changed. */
  prefer?: "ours" | "theirs";
  dryRun?: boolean;
}

export interface MergeOptions extends DiffOptions, Pick<UndoOptions, "prefer" | "dryRun"> {
  /** Also merge hooks and settings that can make git run a program. */
  gitPrograms?: boolean;
}

export interface LogOptions {
  by?: string | Drive;
  since?: string;
  path?: string;
  /** The default is 100. */
  limit?: number;
}

const author = (by: string | Drive) => (typeof by === "string" ? by : `merge/${by.name}`);

/** A drive or a fork. Get one from `Drive.temporary`, `Drive.open` or `fork`. */
export class Drive extends Resource {
  /** Where sandboxes mount the drive. An upload to / sets it to the local directory, and forks inherit it. */
  mountPath = "/work";

  private constructor(client: Client, name: string) {
    super(client, "drives", name);
  }

  /** Creates a drive with a unique name, which is deleted when it is closed. */
  static async temporary(prefix = "tmp", { client = new Client() } = {}): Promise<Drive> {
    const drive = new Drive(client, uniqueName(prefix));
    return drive.createTemporary(undefined, () => drive.#create(temporaryLabel));
  }

  /** Returns a drive that stays when it is closed. With `create`, a missing drive is created. */
  static async open(name: string, { create = false, client = new Client() } = {}): Promise<Drive> {
    const drive = new Drive(client, name);
    try {
      await client.call("GET", drive.url);
    } catch (error) {
      if (!create || !(error instanceof NotFoundError)) throw error;
      await drive.#create({}).catch((error: unknown) => {
        if (!(error instanceof ConflictError)) throw error; // otherwise another program was faster
      });
    }
    return drive;
  }

  async #create(labels: Record<string, string>): Promise<void> {
    await this.client.call("POST", `${this.client.url}/drives`, { body: { metadata: { name: this.name, labels } } });
    await this.keepHistory("7d");
  }

  /** Creates a fork with a unique name. It is deleted when it is closed, or else after `ttl`. */
  fork(prefix = this.name, { ttl = "7d" } = {}): Promise<Drive> {
    return this.#newFork(prefix, (targetName) => this.client.call("POST", `${this.url}/fork`, { body: { targetName, ttl, labels: temporaryLabel } }));
  }

  #newFork(prefix: string, create: (name: string) => Promise<unknown>): Promise<Drive> {
    const fork = new Drive(this.client, uniqueName(prefix));
    fork.mountPath = this.mountPath;
    return fork.createTemporary(this, async () => {
      await create(fork.name);
      await fork.keepHistory("7d");
    });
  }

  /** Makes a temporary drive or a fork permanent. */
  async keep(): Promise<void> {
    const now = await this.client.call<{ metadata: { labels?: Record<string, string> }; expiresAt?: string }>("GET", this.url);
    const labels = Object.fromEntries(Object.entries(now.metadata.labels ?? {}).filter(([name]) => !(name in temporaryLabel)));
    await this.client.call("PUT", this.url, { body: { metadata: { labels }, spec: { ttl: now.expiresAt && "never" } } });
    this.isTemporary = false;
  }

  /** Closes the drive and deletes it, even if it is permanent. */
  delete(): Promise<void> {
    this.isTemporary = true;
    return this.close();
  }

  /** Sets how far back `log` and `undo` reach. "0" deletes the history. */
  async keepHistory(duration: string): Promise<void> {
    await this.client.call("PUT", `${this.url}/retention`, { body: { keep: duration } });
  }

  /** Copies the contents of a local directory to the drive, and deletes nothing. */
  async upload(directory: string, options: UploadOptions = {}): Promise<Transfer> {
    const { path = "/", force } = options, archive = await Archive.of(await realpath(directory), options);
    const request = { query: { path, force }, data: archive.chunks(), contentType: "application/octet-stream" };
    const { files, bytes } = await this.client.call<Transfer>("PUT", `${this.url}/archive`, request);
    if (/^[/.]*$/.test(path)) this.mountPath = archive.root;
    return { files, bytes, skipped: archive.skipped };
  }

  /** Copies the contents of `path` into a local directory, and deletes nothing. Without `force`, a .git on both sides is a ConflictError. */
  download(directory: string, { path = "/", force = false } = {}): Promise<Transfer> {
    return download(() => this.client.stream("GET", `${this.url}/archive`, { query: { path } }), directory, force);
  }

  /** Starts a sandbox with the drive mounted. */
  sandbox(options: SandboxOptions = {}): Promise<Sandbox> {
    return Sandbox.start(this, options.path ?? this.mountPath, options);
  }

  /** Starts a sandbox whose changes to the drive stay on the host until a commit. */
  overlay(options: OverlayOptions = {}): Promise<Overlay> {
    return Overlay.over(this, options, (prefix, create) => this.#newFork(prefix, create));
  }

  /** Runs one command in a new sandbox of the default image. */
  async run(command: string, options?: RunOptions): Promise<CommandResult> {
    await using sandbox = await this.sandbox();
    return await sandbox.run(command, options);
  }

  /** Lists what a fork has changed since it was made or last merged. */
  async diff(options: DiffOptions = {}): Promise<Change[]> {
    const changes: Change[] = [];
    for await (const page of this.#pages<Change & { old?: { path: string } }>("diff", "changes", options)) {
      for (const { kind, path, old } of page) changes.push({ kind, path, oldPath: old?.path });
    }
    return changes;
  }

  /** Returns the changes of `diff` as a patch. Bytes that are not UTF-8 are replaced. */
  async patch(options: DiffOptions = {}): Promise<string> {
    return text(await this.client.stream("GET", `${this.url}/diff.patch`, { query: { ...options } }));
  }

  /** Applies a fork's changes to its parent. Throws MergeConflictError unless `prefer` decides. */
  merge({ gitPrograms = false, ...options }: MergeOptions = {}): Promise<MergeResult> {
    return this.#apply("merge", { ...options, excludeGitPrograms: !gitPrograms });
  }

  /** Creates or advances a branch of a local clone, with the drive's commits and its uncommitted work. */
  branch(repository = ".", { name = `agentdrive/${this.name}`, path }: BranchOptions = {}): Promise<Branch> {
    return new BranchUpdate(repository, name, this.name).run(this.client, `${this.url}/git-export`, path);
  }

  /** Takes back the merges of a fork, or the changes of an author or a `via` in the log. Other work stays. */
  undo(by: string | Drive, options: UndoOptions = {}): Promise<MergeResult> {
    return this.#apply("undo", { ...options, by: author(by) });
  }

  /** Lists who changed what, newest first. */
  async log({ by, limit = 100, ...options }: LogOptions = {}): Promise<LogEntry[]> {
    const entries: LogEntry[] = [];
    for await (const page of this.#pages<LogEntry>("log", "entries", { ...options, by: by && author(by) })) {
      if (entries.push(...page) >= limit) break;
    }
    return entries.slice(0, limit);
  }

  async #apply(route: string, body: object): Promise<MergeResult> {
    type Reply = Partial<MergeResult> & Pick<MergeResult, "applied" | "added" | "modified" | "removed"> & { keptCaches?: string[] };
    const { skipped = [], keptCaches = [], ...reply } = await this.client.call<Reply>("POST", `${this.url}/${route}`, { body });
    return { conflicts: [], leftOutGitPrograms: [], gitPrograms: [], keptRefs: [], ...reply, skipped: [...new Set([...skipped, ...keptCaches])] };
  }

  async *#pages<Item>(route: string, field: "changes" | "entries", query: DiffOptions | { by?: string }): AsyncGenerator<Item[]> {
    let cursor: string | undefined;
    do {
      const page = await this.client.call<Record<typeof field, Item[]> & { nextCursor?: string }>("GET", `${this.url}/${route}`, { query: { ...query, cursor } });
      yield page[field];
      cursor = page.nextCursor;
    } while (cursor);
  }
}
