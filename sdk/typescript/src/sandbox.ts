// Commands and files in a sandbox.

import { posix } from "node:path";
import { buffer } from "node:stream/consumers";
import { setTimeout } from "node:timers/promises";
import type { Request } from "./client.js";
import { AgentDriveError, APIError, CommandError, UnreachableError } from "./errors.js";
import { Resource, temporaryLabel, uniqueName } from "./resource.js";
import type { CommandResult } from "./results.js";

const pollSeconds = 20;
const outageLimit = 120_000;

export interface SandboxOptions {
  /** Where the drive is mounted. The default is the drive's `mountPath`. */
  path?: string;
  image?: string;
  /** In MiB. */
  memory?: number;
}

export interface RunOptions {
  /** The default is the drive's directory. */
  cwd?: string;
  env?: Record<string, string>;
  /** Seconds after which the command is killed. By default it may take any time. */
  timeout?: number;
  /** With false, a failed command is a result instead of a CommandError. */
  check?: boolean;
}

export interface SandboxReply {
  metadata: { name: string; workspace: string; url: string };
  overlay?: { commitTo?: string; discarded?: boolean };
}

type Labels = Record<string, string | undefined>;

interface Process {
  status: string;
  completedAt: string;
  exitCode: number;
}

/** A sandbox with a drive mounted at `path`. Get one from `Drive.sandbox`. */
export class Sandbox extends Resource {
  #api = "";

  protected constructor(drive: Resource, readonly path: string) {
    super(drive.client, "sandboxes", uniqueName(drive.name));
  }

  static start(drive: Resource, path: string, options: SandboxOptions): Promise<Sandbox> {
    const sandbox = new Sandbox(drive, posix.resolve("/", path)), body = { driveName: drive.name, mountPath: sandbox.path };
    return sandbox.create(drive, options, {}, () => drive.client.call("POST", `${sandbox.#api}/drives/mount`, { body }));
  }

  /** Creates the sandbox. `attach` then makes sure that it has the drive. */
  protected create(drive: Resource, { image, memory }: SandboxOptions, labels: Labels, attach: (created: SandboxReply) => unknown): Promise<this> {
    const lifecycle = { expirationPolicies: [{ type: "ttl-idle", value: "24h", action: "delete" }] };
    const body = { metadata: { name: this.name, labels: { ...temporaryLabel, ...labels } }, spec: { runtime: { image, memory }, lifecycle } };
    return this.createTemporary(drive, async () => {
      const created = await this.client.call<SandboxReply>("POST", `${this.client.url}/sandboxes`, { body });
      this.#api = this.client.sandboxURL(created.metadata);
      await attach(created);
    });
  }

  /** Runs a shell command, for as long as it takes. */
  async run(command: string, { cwd = ".", env, timeout = 0, check = true }: RunOptions = {}): Promise<CommandResult> {
    const name = uniqueName("run"), url = `${this.#api}/process/${name}`;
    const body = { name, command, workingDir: posix.resolve(this.path, cwd), env, timeout: Math.ceil(timeout), keepAlive: true };
    let state = await this.client.call<Process>("POST", `${this.#api}/process`, { body });
    while (!state.completedAt) state = await this.#poll<Process>(`${url}/wait`, { query: { timeout: pollSeconds } });
    const { stdout, stderr, logs } = await this.#poll<{ stdout: string; stderr: string; logs: string }>(`${url}/logs`);
    const result = { exitCode: state.exitCode, stdout, stderr, output: logs, timedOut: timeout > 0 && state.status === "killed" };
    if (check && result.exitCode !== 0) throw new CommandError(command, result);
    return result;
  }

  /** Outlasts a restart of the control plane, as the command does. */
  async #poll<Reply>(url: string, request?: Request): Promise<Reply> {
    const deadline = performance.now() + outageLimit;
    for (;;) {
      try {
        return await this.client.call<Reply>("GET", url, request);
      } catch (error) {
        const outage = error instanceof UnreachableError || (error instanceof APIError && [502, 503, 504].includes(error.status));
        if (!outage || performance.now() > deadline) throw error;
      }
      await setTimeout(1000);
    }
  }

  /** Returns the content of a file. A relative path starts in the drive's directory. */
  async read(path: string): Promise<Uint8Array> {
    const response = await this.client.stream("GET", this.#fileURL(path), { query: { download: true } });
    const content = await buffer(response);
    if (!response.headers["content-disposition"]) throw new AgentDriveError(`${JSON.stringify(path)} is a directory`);
    return content;
  }

  /** Creates or replaces a file, with its missing directories. */
  async write(path: string, content: Uint8Array | string): Promise<void> {
    const form = new FormData();
    form.set("file", new Blob([Buffer.from(content)]));
    const encoded = new Response(form), contentType = encoded.headers.get("Content-Type") ?? undefined;
    await this.client.call("PUT", this.#fileURL(path), { data: new Uint8Array(await encoded.arrayBuffer()), contentType });
  }

  #fileURL(path: string): string {
    return `${this.#api}/filesystem/${encodeURIComponent(posix.resolve(this.path, path))}`;
  }
}
