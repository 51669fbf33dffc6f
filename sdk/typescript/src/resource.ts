// Who deletes what.

import { randomBytes } from "node:crypto";
import type { Client } from "./client.js";
import { AgentDriveError, NotFoundError } from "./errors.js";

/** The label that finds what a killed program has left. */
export const temporaryLabel = { "agentdrive-temporary": "true" };

/** Returns a valid name for a drive or a sandbox that no earlier run has taken. */
export function uniqueName(prefix: string): string {
  const words = prefix.toLowerCase().match(/[a-z0-9]+/g) ?? ["tmp"];
  return `${words.join("-").slice(0, 40).replace(/-$/, "")}-${randomBytes(4).toString("hex")}`;
}

/** A drive or a sandbox. Closing it also closes the forks and sandboxes that were made through it. */
export abstract class Resource implements AsyncDisposable {
  protected readonly url: string;
  protected isTemporary = false;
  #owner: Resource | undefined;
  #creation: Promise<unknown> = Promise.resolve();
  readonly #owned = new Set<Resource>();

  protected constructor(readonly client: Client, collection: string, readonly name: string) {
    if (/^\.*$/.test(name)) throw new AgentDriveError(`${JSON.stringify(name)} is not a valid name`);
    this.url = `${client.url}/${collection}/${encodeURIComponent(name)}`;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  /** Deletes what is temporary. It goes on after an error, and can be repeated. */
  async close(): Promise<void> {
    await Promise.allSettled([this.#creation]); // Promise.all fails while other creations are still under way
    const outcomes = await Promise.allSettled([...this.#owned].map((resource) => resource.close()));
    if (this.isTemporary) {
      await this.remove().catch((error: unknown) => {
        if (!(error instanceof NotFoundError)) throw error;
      });
      this.isTemporary = false;
      if (this.#owner && this.#owned.size === 0) this.#owner.#owned.delete(this);
    }
    const failed = outcomes.find((outcome) => outcome.status === "rejected");
    if (failed) throw failed.reason;
  }

  protected async remove(): Promise<void> {
    await this.client.call("DELETE", this.url);
  }

  /** Runs the creation of a temporary resource. Even a failed request may have created it. */
  protected async createTemporary(owner: Resource | undefined, create: () => Promise<unknown>): Promise<this> {
    this.isTemporary = true;
    this.#owner = owner;
    if (owner) owner.#owned.add(this);
    try {
      await (this.#creation = create());
    } catch (error) {
      await Promise.allSettled([this.close()]); // the first error matters more
      throw error;
    }
    return this;
  }
}
