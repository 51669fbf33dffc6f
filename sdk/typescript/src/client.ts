// Requests in the name of an account. They use node:http, which follows no redirects and streams with bounded memory.

import http from "node:http";
import https from "node:https";
import { Readable } from "node:stream";
import { text } from "node:stream/consumers";
import { type Account, accountFromEnvironment, apiURL } from "./account.js";
import { AgentDriveError, APIError, ConflictError, MergeConflictError, NotFoundError, UnreachableError } from "./errors.js";
import type { Conflict } from "./results.js";

const silenceLimit = 600_000;

export interface Request {
  query?: Record<string, string | number | boolean | string[] | undefined>;
  /** Is sent as JSON. */
  body?: object;
  /** Is sent as it is. */
  data?: AsyncIterable<Uint8Array> | Uint8Array;
  contentType?: string;
}

export interface Response extends AsyncIterable<Uint8Array> {
  headers: Record<string, string | string[] | undefined>;
}

/** The address of an installation, and the key for it. There is no default address. */
export class Client {
  readonly url: string;
  readonly #account: Account;

  /** The default account is that of BL_API_URL and BL_API_KEY, or else the saved login. */
  constructor(account = accountFromEnvironment()) {
    this.url = apiURL(account.url);
    this.#account = account;
  }

  sandboxURL(sandbox: { name: string; workspace: string; url: string }): string {
    const gateway = this.#account.gateway?.replace(/\/+$/, "");
    if (gateway) return `${gateway}/${sandbox.workspace}/sandboxes/${sandbox.name}`;
    if (this.url.startsWith("https:") && !/^https:/i.test(sandbox.url)) {
      throw new AgentDriveError(`the API uses HTTPS, but ${sandbox.url} would get your key unencrypted; ` +
        "start the control plane with --gateway-url https://HOST, or set BL_RUN_URL beside BL_API_URL");
    }
    return sandbox.url;
  }

  /** Sends a request, and returns its JSON reply. */
  async call<Reply = unknown>(method: string, url: string, request: Request = {}): Promise<Reply> {
    const reply = await text(await this.stream(method, url, request));
    try {
      return JSON.parse(reply || "{}") as Reply;
    } catch {
      throw new AgentDriveError(`${url} did not answer with JSON; check the API's address`);
    }
  }

  /** Sends a request, and returns the body of a successful response. Read it to its end, or leave the loop. */
  async stream(method: string, url: string, request: Request = {}): Promise<Response> {
    const unreachable = (cause: Error) => new UnreachableError(`${method} ${url} failed: ${cause.message || cause.name}`, { cause });
    const response = await this.#send(method, withQuery(url, request.query), request, unreachable);
    async function* body(): AsyncGenerator<Uint8Array> {
      try {
        yield* response as AsyncIterable<Uint8Array>;
      } catch (cause) {
        throw unreachable(cause as Error);
      }
    }
    const status = response.statusCode ?? 0;
    if (status >= 300) throw errorOf(status, await text(body()), url);
    return Object.assign(body(), { headers: response.headers });
  }

  #send(method: string, url: URL, request: Request, unreachable: (cause: Error) => Error): Promise<http.IncomingMessage> {
    const { key, workspace } = this.#account;
    const headers: http.OutgoingHttpHeaders = { Authorization: `Bearer ${key}`, "Content-Type": request.contentType ?? "application/json" };
    if (workspace) headers["X-Blaxel-Workspace"] = workspace;
    return new Promise((resolve, reject) => {
      const sent = (url.protocol === "https:" ? https : http).request(url, { method, headers, timeout: silenceLimit }, resolve);
      sent.on("timeout", () => sent.destroy(new Error("no answer for ten minutes")));
      sent.on("error", (cause) => {
        reject(unreachable(cause));
      });
      const content = request.data ?? (request.body && Buffer.from(JSON.stringify(request.body)));
      if (!content || content instanceof Uint8Array) {
        sent.end(content);
        return;
      }
      const source = Readable.from(content, { objectMode: false });
      source.on("error", (error) => {
        reject(error);
        sent.destroy(); // the server must not take the part for the whole
      });
      source.pipe(sent).on("close", () => source.destroy());
    });
  }
}

function withQuery(address: string, query: Request["query"] = {}): URL {
  const url = new URL(address);
  for (const [name, values] of Object.entries(query)) {
    for (const value of [values ?? []].flat()) url.searchParams.append(name, String(value));
  }
  return url;
}

interface Failure {
  message?: string;
  error?: string | { message?: string };
  conflicts?: Conflict[];
}

function errorOf(status: number, body: string, url: string): APIError {
  let reply: Failure | null = null;
  try {
    reply = JSON.parse(body) as Failure | null;
  } catch {
    // a proxy's page
  }
  const inner = typeof reply?.error === "string" ? reply.error : reply?.error?.message;
  const message = reply?.message ?? inner ?? `${url} answered with status ${status}`;
  if (reply?.conflicts?.length) return new MergeConflictError(message, reply.conflicts);
  if (status === 404) return new NotFoundError(message, status);
  return status === 409 ? new ConflictError(message, status) : new APIError(message, status);
}
