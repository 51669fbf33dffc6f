// Forms that send requests to agents, models and MCP functions.

import { useEffect, useRef, useState } from "preact/hooks";
import { chunks, failure, gateway } from "./api.js";
import { Field, useSubmit } from "./dialog.js";
import { duration, parseJSON } from "./format.js";
import { useQuery } from "./hooks.js";
import { Output } from "./logs.js";
import { Alert, Card, Empty, Loaded, html } from "./ui.js";

const maxShown = 1 << 20; // characters of a response

// useAbort returns start, which gives a new request its signal, and stop.
function useAbort() {
  const request = useRef();
  const stop = () => request.current?.abort();
  useEffect(() => stop, []);
  return { start: () => (request.current = new AbortController()).signal, stop };
}

// indented leaves the text alone if parsing would round a number.
function indented(text) {
  try {
    return /\d{16}/.test(text) ? text : JSON.stringify(JSON.parse(text), null, 2);
  } catch {
    return text;
  }
}

const Exchange = ({ form: { busy, error, onSubmit }, stop, button, summary, output, children }) => html`
  <div class="columns">
    <${Card} title="Request">
      <form class="stack padded" onSubmit=${onSubmit} onKeyDown=${(e) => e.key === "Enter" && (e.ctrlKey || e.metaKey) && e.currentTarget.requestSubmit()}>
        ${children}
        <div class="row">
          <button class="primary" aria-busy=${busy}>${button}</button>
          ${busy ? html`<button type="button" onClick=${stop}>Stop</button>` : html`<span class="muted">Ctrl+Enter</span>`}
        </div>
      </form>
    <//>
    <${Card} title="Response" actions=${summary}>
      ${error && html`<${Alert}>${error.message}<//>`}
      ${output === undefined ? !error && html`<${Empty} title=${busy ? "Waiting for the response" : "Nothing sent yet"} />` : html`<${Output} label="Response">${output}<//>`}
    <//>
  </div>`;

export function HTTPPlayground({ route, path = "/", body }) {
  const [reply, setReply] = useState();
  const { start, stop } = useAbort();
  const form = useSubmit(async ({ method, path, body }) => {
    setReply();
    const began = performance.now();
    const response = await gateway(route + path.trim().replace(/^\/?/, "/"), {
      method, signal: start(), headers: { "Content-Type": "application/json" }, body: method === "GET" ? undefined : body,
    });
    if (response.type === "opaqueredirect") throw new Error("The response is a redirect, which the playground does not follow.");
    const show = (text) => setReply({ status: response.status, text, ms: performance.now() - began });
    let text = "";
    for await (const chunk of chunks(response)) {
      show((text += chunk).slice(0, maxShown));
      if (text.length > maxShown) throw new Error("The response is too long; this is its first MiB.");
    }
    show(indented(text));
  });
  const summary = reply && html`<span class="muted">${duration(reply.ms)}</span><span class="badge ${reply.status < 400 ? "good" : "bad"}">${reply.status}</span>`;
  return html`
    <${Exchange} form=${form} stop=${stop} button="Send" summary=${summary} output=${reply?.text}>
      <div class="row fields">
        <${Field} name="method" label="Method" options=${["POST", "GET", "PUT", "DELETE"]} />
        <${Field} name="path" label="Path" value=${path} />
      </div>
      <${Field} name="body" label="Body" rows="10" value=${JSON.stringify(body, null, 2)} />
    <//>`;
}

// result reads the response to one JSON-RPC request, from JSON or an event stream.
async function result(response) {
  if (!response.ok) throw await failure(response);
  const streamed = response.headers.get("Content-Type")?.includes("event-stream");
  let text = "", message;
  for await (const chunk of chunks(response)) {
    if ((text += chunk).length > maxShown) throw new Error("The response exceeds 1 MiB.");
    if (!streamed) continue;
    const events = text.split(/\r?\n\r?\n/);
    text = events.pop();
    const data = events.map((event) => event.split(/\r?\n/).filter((l) => l.startsWith("data:")).map((l) => l.slice(5)).join("\n").trim());
    if ((message = data.filter(Boolean).map((d) => parseJSON(d, "An event")).find((m) => "result" in m || "error" in m))) break;
  }
  message ??= parseJSON(text, "The response");
  if (message.error) throw new Error(message.error.message);
  return message.result;
}

// callMCP makes one call in a session of its own.
async function callMCP(route, method, params, signal) {
  const headers = { "Content-Type": "application/json", Accept: "application/json, text/event-stream" };
  const post = (message) => gateway(route, { method: "POST", headers, signal, body: JSON.stringify({ jsonrpc: "2.0", ...message }) });
  const first = await post({ id: 1, method: "initialize", params: { protocolVersion: "2025-06-18", capabilities: {}, clientInfo: { name: "agentdrive-console", version: "1" } } });
  headers["Mcp-Protocol-Version"] = (await result(first)).protocolVersion;
  const session = first.headers.get("Mcp-Session-Id");
  if (session) headers["Mcp-Session-Id"] = session;
  try {
    await post({ method: "notifications/initialized" });
    return await result(await post({ id: 2, method, params }));
  } finally {
    if (session) gateway(route, { method: "DELETE", headers }).catch(() => {}); // it expires otherwise
  }
}

const blank = ({ properties = {} } = {}) =>
  Object.fromEntries(Object.entries(properties).map(([name, p]) => [name, p.default ?? { number: 0, integer: 0, boolean: false, array: [], object: {} }[p.type] ?? ""]));

function ToolForm({ route, tools }) {
  const [name, setName] = useState(tools[0].name);
  const tool = tools.find((t) => t.name === name) ?? tools[0];
  const { start, stop } = useAbort();
  const form = useSubmit((values) => callMCP(route, "tools/call", { name: tool.name, arguments: parseJSON(values.arguments, "The arguments") }, start()));
  return html`
    <${Exchange} form=${form} stop=${stop} button="Call" output=${form.result && JSON.stringify(form.result, null, 2)}
      summary=${form.result?.isError && html`<span class="badge bad">error</span>`}>
      <${Field} label="Tool" options=${tools.map((t) => String(t.name))} hint=${String(tool.description ?? "")} onChange=${(e) => setName(e.target.value)} />
      <${Field} key=${name} name="arguments" label="Arguments" rows="10" value=${JSON.stringify(blank(tool.inputSchema), null, 2)} />
    <//>`;
}

export function MCPPlayground({ route }) {
  const list = useQuery(`${route}/mcp`, 0, (route, { signal }) => callMCP(route, "tools/list", {}, signal));
  return html`<${Loaded} query=${list}>${({ tools }) =>
    tools?.length ? html`<${ToolForm} route="${route}/mcp" tools=${tools} />` : html`<${Card}><${Empty} title="This function has no tools" /><//>`}<//>`;
}
