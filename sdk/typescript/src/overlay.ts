// Sandboxes whose changes are private until a commit.

import { posix } from "node:path";
import type { DiffOptions, Drive } from "./drive.js";
import { AgentDriveError, NotFoundError } from "./errors.js";
import { Sandbox, type SandboxOptions, type SandboxReply } from "./sandbox.js";

export interface OverlayOptions extends SandboxOptions {
  /** The default is the drive's present state. */
  snapshot?: string;
  /** Limits the changes, such as "20GiB". */
  size?: string;
  /** First read the whole base into the host's cache. */
  warm?: boolean;
  /** What is committed to the fork `commitTo` when the sandbox ends. Closing the drive does not delete that fork. */
  commitAtEnd?: "all" | "gitignore";
  /** The lifetime of the forks of all commits. The default is "7d". */
  ttl?: string;
}

export interface CommitOptions extends DiffOptions {
  /** Starts a new fork, whose name begins with this. */
  prefix?: string;
  /** With false, hooks and settings that can make git run a program are left out. */
  gitPrograms?: boolean;
}

/** Returns a temporary fork of the overlay's drive, which `create` makes under the given name. */
type NewFork = (prefix: string, create: (name: string) => Promise<unknown>) => Promise<Drive>;

/** A sandbox with an overlay of a drive at `path`. Get one from `Drive.overlay`. */
export class Overlay extends Sandbox {
  /** The name of the fork that gets the changes at the end, if `commitAtEnd` asks for one. */
  commitTo: string | undefined;
  #fork: Drive | undefined;
  #discarding = false;

  private constructor(private readonly drive: Drive, path: string, private readonly ttl: string, private readonly newFork: NewFork) {
    super(drive, path);
  }

  static over(drive: Drive, options: OverlayOptions, newFork: NewFork): Promise<Overlay> {
    const { snapshot, size, warm = false, commitAtEnd, ttl = "7d" } = options, path = posix.resolve("/", options.path ?? drive.mountPath);
    const labels = {
      "agentdrive-overlay": `${drive.name}${snapshot ? `@${snapshot}` : ""}=${path}`,
      "agentdrive-overlay-size": size,
      "agentdrive-overlay-warm": String(warm),
      "agentdrive-overlay-commit": commitAtEnd ?? "false",
      "agentdrive-overlay-keep": ttl,
    };
    const sandbox = new Overlay(drive, path, ttl, newFork);
    return sandbox.create(drive, options, labels, ({ overlay }) => {
      if (!overlay) throw new AgentDriveError("the control plane is too old for overlays; use a fork, or upgrade the cluster");
      sandbox.commitTo = overlay.commitTo;
    });
  }

  /** Writes the changes into a fork, which is closed with the drive. A later commit advances that fork, unless it was deleted. */
  async commit({ prefix, gitPrograms = true, ...filters }: CommitOptions = {}): Promise<Drive> {
    const send = (as: string, ttl?: string) =>
      this.client.call("POST", `${this.url}/commit`, { body: { ...filters, excludeGitPrograms: !gitPrograms, as, ttl } });
    if (prefix || !this.#fork || !(await this.#exists(this.#fork))) {
      this.#fork = await this.newFork(prefix ?? this.drive.name, (name) => send(name, this.ttl));
      this.#fork.mountPath = this.path;
    } else {
      await send(this.#fork.name);
    }
    return this.#fork;
  }

  async #exists(fork: Drive): Promise<boolean> {
    try {
      await this.client.call("GET", `${this.client.url}/drives/${fork.name}`);
      return true;
    } catch (error) {
      if (error instanceof NotFoundError) return false;
      throw error;
    }
  }

  /** Closes the sandbox and gives up its uncommitted changes, without a warning or the commit at its end. */
  discard(): Promise<void> {
    this.#discarding = true;
    return this.close();
  }

  protected override async remove(): Promise<void> {
    const { overlay } = await this.client.call<SandboxReply>("DELETE", this.url, { query: { discardOverlay: this.#discarding } });
    if (overlay?.discarded && !this.#discarding) process.emitWarning(`discarded the uncommitted changes of sandbox ${this.name} in ${this.path}`);
  }
}
