// Brings a drive's work into a git branch. The steps and the reflog's entries are those of `agentdrive drive branch`.

import { spawn } from "node:child_process";
import { once } from "node:events";
import { readFile } from "node:fs/promises";
import { homedir } from "node:os";
import { join, resolve } from "node:path";
import { text } from "node:stream/consumers";
import { pipeline } from "node:stream/promises";
import type { Client } from "./client.js";
import { AgentDriveError, BranchError } from "./errors.js";

const noCommit = "0".repeat(40);
const maxHave = 20_000;

export interface BranchOptions {
  /** The default is agentdrive/ and the drive's name. */
  name?: string;
  /** The repository's directory on the drive. */
  path?: string;
}

export interface Branch {
  name: string;
  commit: string;
  /** The branch was created or has advanced. */
  moved: boolean;
  /** How many commits neither the branch nor the clone's HEAD had before. */
  commits: number;
  /** What a branch cannot carry, such as a submodule's changes. */
  leftOut: string[];
}

interface Export {
  source: string;
  head: string;
  tree: string;
  objects: number;
  leftOut: string[];
}

/** Runs the user's git in the user's repository. */
class Clone {
  constructor(protected directory: string) {}

  async git(args: string[], input: AsyncIterable<Uint8Array> | [] = []): Promise<string> {
    const git = spawn("git", args, { cwd: this.directory });
    const sent = pipeline(input, git.stdin).catch((error: unknown) => {
      if (error instanceof AgentDriveError) throw error; // otherwise git has stopped reading, and says why
    });
    const [stdout, stderr] = await Promise.all([text(git.stdout), text(git.stderr), once(git, "close"), sent]);
    if (git.exitCode !== 0) throw new BranchError(`git ${args[0] ?? ""} failed in ${JSON.stringify(this.directory)}: ${JSON.stringify(stderr.trim())}`);
    return stdout.replace(/\n$/, "");
  }

  attempt(args: string[]): Promise<string | undefined> {
    return this.git(args).catch(() => undefined);
  }

  async isAncestor(old: string, commit: string): Promise<boolean> {
    return (await this.attempt(["merge-base", "--is-ancestor", old, commit])) !== undefined;
  }

  async commit(tree: string, message: string, parents: string[]): Promise<string> {
    const known = await this.attempt(["var", "GIT_COMMITTER_IDENT"]);
    const identity = known ? [] : ["-c", "user.name=Agent Drive", "-c", "user.email=agentdrive@localhost"];
    return this.git([...identity, "commit-tree", "-m", message, tree, ...parents.flatMap((parent) => ["-p", parent])]);
  }

  async excludes(): Promise<string> {
    const config = process.env.XDG_CONFIG_HOME ?? "";
    const name = await this.attempt(["config", "--path", "core.excludesFile"]);
    const file = name ?? join(config === "" ? join(homedir(), ".config") : config, "git", "ignore");
    return readFile(resolve(this.directory, file), "utf8").catch(() => ""); // git goes on too
  }
}

/** Creates or advances one branch. It changes nothing else in the clone, except that it adds objects. */
export class BranchUpdate extends Clone {
  readonly #ref: string;
  #tip = "";
  /** The last update's drive, its commit of the drive's files, and the drive's HEAD at that time. */
  #last = { source: "", commit: "", head: "" };

  constructor(directory: string, private readonly name: string, private readonly drive: string) {
    super(directory);
    this.#ref = `refs/heads/${name}`;
  }

  async run(client: Client, url: string, path?: string): Promise<Branch> {
    await this.#inspect();
    const found = await this.#fetch(client, url, path);
    const commit = await this.#commitOf(found);
    const tip = await this.#withUsersCommits(commit), old = this.#tip || noCommit;
    const commits = Number(await this.git(["rev-list", "--ignore-missing", "--count", tip, "--not", "HEAD", old, "--"]));
    if (tip !== old) {
      await this.#checkUnused(tip);
      const record = `agentdrive: ${found.source} ${commit} ${found.head || noCommit}`;
      await this.git(["update-ref", "--no-deref", "--create-reflog", "-m", record, this.#ref, tip, old]);
    }
    // The end of an `await using` scope is about to delete the only copy.
    for (const what of found.leftOut) process.emitWarning(`the branch ${this.name} lacks ${what}`);
    return { name: this.name, commit: tip, moved: tip !== old, commits, leftOut: found.leftOut };
  }

  #refusal(why: string): BranchError {
    return new BranchError(`the branch ${JSON.stringify(this.name)} ${why}; pass another name`);
  }

  async #inspect(): Promise<void> {
    const [format, toTop = ""] = (await this.git(["rev-parse", "--show-object-format", "--show-cdup"])).split("\n");
    this.directory = `${this.directory}/${toTop}`; // index-pack finds no objects from a subdirectory
    if (format === "sha256") throw new BranchError("repositories with SHA-256 names are not supported");
    if ((await this.attempt(["check-ref-format", "--branch", this.name])) !== this.name) throw this.#refusal("has a name that git does not allow");
    this.#tip = (await this.attempt(["rev-parse", "--quiet", "--verify", this.#ref])) ?? "";
    if (!this.#tip) return;
    const log = await this.git(["log", "--walk-reflogs", "--no-show-signature", "--format=%gs", this.#ref, "--"]);
    const [, source, commit = "", head = ""] = /^agentdrive: (\S+) (\w+) (\w+)$/m.exec(log) ?? [];
    if (!source) throw this.#refusal("exists, and Agent Drive did not make it");
    this.#last = { source, commit, head };
  }

  async #have(): Promise<string[]> {
    const { commit, head } = this.#last;
    const lists = [
      "rev-list --ignore-missing --max-count=1000 HEAD --",
      "rev-list --max-count=3000 --all",
      "for-each-ref --count=4000 --format=%(objectname) refs/heads refs/stash refs/tags",
    ];
    if (commit) lists.push(`rev-list --ignore-missing --objects --no-object-names ${commit} ^${head} --`); // the uncommitted work so far
    const outputs = await Promise.all(lists.map((command) => this.git(command.split(" "))));
    return outputs.flatMap((output) => output.split("\n")).filter(Boolean).slice(0, maxHave);
  }

  async #fetch(client: Client, url: string, path?: string): Promise<Export> {
    const autocrlf = await this.attempt(["config", "core.autocrlf"]);
    const body = { path, have: await this.#have(), exclude: await this.excludes(), autocrlf };
    const chunks = (await client.stream("POST", url, { body }))[Symbol.asyncIterator]();
    try {
      let start = Buffer.alloc(0);
      while (!start.includes("\n")) {
        const next = await chunks.next();
        if (next.done) throw new BranchError(`${url} did not answer with an export`);
        start = Buffer.concat([start, next.value]);
      }
      const end = start.indexOf("\n") + 1, found = JSON.parse(start.toString("utf8", 0, end)) as Export;
      if (!/^([0-9a-f]{40})? [0-9a-f]{40}$/.test(`${found.head} ${found.tree}`)) throw new BranchError(`${url} did not answer with an export`);
      if (this.#tip && found.source !== this.#last.source) throw this.#refusal("was made for another drive or directory");
      async function* pack(): AsyncGenerator<Uint8Array> {
        yield start.subarray(end);
        yield* { [Symbol.asyncIterator]: () => chunks };
      }
      if (found.objects) await this.git(["index-pack", "--stdin", "--strict"], pack());
      return found;
    } finally {
      await chunks.return?.();
    }
  }

  /** Returns a commit of the drive's files that descends from both its HEAD and the last such commit. */
  async #commitOf({ head, tree }: Export): Promise<string> {
    const candidates = [...new Set([this.#last.commit, head].filter(Boolean))];
    const independent = candidates.length ? await this.git(["merge-base", "--independent", ...candidates]) : "";
    const parents = candidates.filter((parent) => independent.includes(parent)), [first, second] = parents;
    if (first && !second && (await this.git(["rev-parse", `${first}^{tree}`])) === tree) return first;
    return this.commit(tree, `${second ? "Commits and uncommitted work" : "Uncommitted work"} in ${this.drive}`, parents);
  }

  async #withUsersCommits(commit: string): Promise<string> {
    const tip = this.#tip, last = this.#last.commit;
    if (tip === last || (await this.isAncestor(tip, commit))) return commit;
    if (!(await this.isAncestor(last, tip))) throw this.#refusal("has been rebased, amended or reset since it was made");
    if (commit === last) return tip;
    const tree = await this.attempt(["merge-tree", "--write-tree", tip, commit]);
    if (!tree) throw this.#refusal("has commits of yours that conflict with the drive's work, or git is older than 2.38");
    return this.commit(tree, `Merge ${this.drive} into ${this.name}`, [tip, commit]);
  }

  /** Only the trial fetch finds a branch that is being rebased. */
  async #checkUnused(tip: string): Promise<void> {
    const trees = (await this.git(["worktree", "list", "--porcelain"])).split("\n");
    const trial = ["-c", "protocol.file.allow=always", "fetch", "--dry-run", "--no-auto-gc", "--no-recurse-submodules", ".", `${tip}:${this.#ref}`];
    if (trees.includes(`branch ${this.#ref}`) || (this.#tip && trees.includes("detached") && (await this.attempt(trial)) === undefined)) {
      throw this.#refusal("is checked out");
    }
  }
}
