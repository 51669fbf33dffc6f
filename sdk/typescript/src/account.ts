// Finds the account as the command line does.

import { readFileSync } from "node:fs";
import { homedir } from "node:os";
import { isAbsolute, join } from "node:path";
import { AgentDriveError } from "./errors.js";

export interface Account {
  url: string;
  key: string;
  workspace?: string;
  gateway?: string;
}

const variable = (name: string) => process.env[name]?.trim() ?? "";

/** Uses BL_API_URL and BL_API_KEY, or else the saved login. A key goes only to the URL that it came with. */
export function accountFromEnvironment(): Account {
  const url = variable("BL_API_URL"), key = variable("BL_API_KEY"), workspace = variable("BL_WORKSPACE");
  if (url && key) return { url, key, workspace, gateway: variable("BL_RUN_URL") };
  const login = savedLogin();
  if (url && apiURL(url) !== login?.api_url) {
    throw new AgentDriveError(`BL_API_URL is set, but BL_API_KEY is not; set it, or run \`agentdrive login ${url}\``);
  }
  if (!login?.api_url) throw new AgentDriveError('no account; run `agentdrive login URL` or `eval "$(agentdrive env)"`');
  if (key && key !== login.api_key) {
    throw new AgentDriveError("BL_API_KEY is not the key of your login, and BL_API_URL is not set; " +
      `set BL_API_URL=${login.api_url} to use that key there, or unset BL_API_KEY to use the login`);
  }
  return { url: login.api_url, key: login.api_key, workspace: workspace || login.workspace };
}

/** Returns the URL of the REST API, given that or the URL of its host or its console. */
export function apiURL(text: string): string {
  const full = text.includes("://") ? text.trim() : `https://${text.trim()}`;
  const [, scheme, host, path] = /^(https?):\/\/([^/?#@]+)(\/[^?#]*)?(?:[?#].*)?$/i.exec(full) ?? [];
  if (!scheme || !host || !URL.canParse(full)) {
    throw new AgentDriveError(`${JSON.stringify(text)} is not the URL of an API; use a form like https://api.example.org`);
  }
  const prefix = (path ?? "").replace(/\/+$/, "").replace(/\/console$/, "").replace(/\/v0$/, "");
  return `${scheme.toLowerCase()}://${host.toLowerCase()}${prefix}/v0`;
}

interface Login {
  api_url: string;
  api_key: string;
  workspace: string;
}

function savedLogin(): Login | undefined {
  const base = variable("XDG_CONFIG_HOME");
  const file = join(isAbsolute(base) ? base : join(homedir(), ".config"), "agentdrive", "login.json");
  try {
    return JSON.parse(readFileSync(file, "utf8")) as Login;
  } catch (cause) {
    if ((cause as NodeJS.ErrnoException).code === "ENOENT") return undefined;
    throw new AgentDriveError(`${file} cannot be read; run \`agentdrive login URL\` again`, { cause });
  }
}
