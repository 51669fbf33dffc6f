// The API client and the stored login.

const storageKey = "agentdrive.login";

export const login = {
  current: JSON.parse(sessionStorage.getItem(storageKey) ?? localStorage.getItem(storageKey)),
  save(value, remember = localStorage.getItem(storageKey) !== null) {
    this.clear();
    this.current = value;
    (remember ? localStorage : sessionStorage).setItem(storageKey, JSON.stringify(value));
  },
  clear() {
    this.current = null;
    sessionStorage.removeItem(storageKey);
    localStorage.removeItem(storageKey);
  },
};

// path is a template tag that escapes each value.
export const path = (parts, ...values) => String.raw({ raw: parts }, ...values.map(encodeURIComponent));

// query returns "?a=1&b=2" without the empty values, or "".
export function query(params) {
  const text = String(new URLSearchParams(Object.entries(params).filter(([, value]) => (value ?? "") !== "")));
  return text && `?${text}`;
}

async function send(url, { as = login.current, headers, ...options }) {
  headers = { "X-Blaxel-Authorization": `Bearer ${as.key}`, ...headers };
  if (as.workspace) headers["X-Blaxel-Workspace"] = as.workspace;
  try {
    // A workload could redirect the request, with the key, to any route of the API.
    return await fetch(url, { ...options, headers, redirect: "manual", credentials: "omit" });
  } catch (error) {
    if (error.name === "AbortError") throw error;
    throw new Error(`The API ${error.name === "TimeoutError" ? "did not respond in time" : "is unreachable"}. Run "agentdrive status" on the host.`);
  }
}

export async function failure(response) {
  const body = await response.json().catch(() => null);
  const message = body?.message ?? body?.error?.message ?? body?.error ?? `HTTP ${response.status}`;
  return Object.assign(new Error(String(message)), { status: response.status, body });
}

const encode = (body) => body && { body: JSON.stringify(body) };
const jsonType = { "Content-Type": "application/json" };

// api calls a route below /v0. It sends body as JSON, or file as it is.
export async function api(route, { body, file, ...options } = {}) {
  const response = await send(`/v0${route}`, { ...options, body: file, ...encode(body), headers: { "Blaxel-Version": "2026-04-28", ...(body && jsonType) } });
  if (response.status === 401 && !options.as) dispatchEvent(new Event("unauthorized"));
  if (!response.ok) throw await failure(response);
  return response.status === 204 ? null : response.json();
}

const relayed = (route) => path`/console/run/${login.current.workspace}` + route;

// gateway returns the response of a workload, such as /agents/NAME/PATH, whatever its status.
export function gateway(route, options = {}) {
  const [workload] = relayed(route).match(/^(\/[^/?#]+){5}/);
  const url = new URL(relayed(route), location);
  if (!`${url.pathname}/`.startsWith(`${workload}/`)) throw new Error("The path must stay below the workload's URL.");
  return send(url, options);
}

export async function gatewayJSON(route, { body, ...options } = {}) {
  const response = await gateway(route, { ...options, ...encode(body), headers: jsonType });
  if (!response.ok) throw await failure(response);
  return response.json();
}

export const gatewaySocket = (route) =>
  new WebSocket(location.origin.replace("http", "ws") + relayed(route), ["agentdrive.console", login.current.key]);

// chunks yields a response as text, as it arrives.
export async function* chunks(response) {
  const reader = response.body?.pipeThrough(new TextDecoderStream()).getReader();
  try {
    for (let next; reader && !(next = await reader.read()).done; ) yield next.value;
  } finally {
    reader?.cancel().catch(() => {}); // fails if the stream has failed
  }
}
