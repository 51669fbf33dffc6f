// Runs one script of code mode. See server.go for the protocol.
const MAX_RESULT = 256 * 1024;
const channel = require("fs").createWriteStream(null, { fd: 3 });
const send = (message) => channel.write(JSON.stringify(message) + "\n");
const waiting = new Map();

// Replaces each local $ref by its target, in place. The result may have cycles.
function resolveRefs(root) {
  const target = (node, depth = 0) => {
    if (typeof node?.$ref !== "string" || !node.$ref.startsWith("#/") || depth > 32) return node;
    const keys = node.$ref.slice(2).split("/").map((k) => require("querystring").unescape(k).replaceAll("~1", "/").replaceAll("~0", "~"));
    return target(keys.reduce((at, key) => at?.[key], root), depth + 1) ?? node;
  };
  const seen = new Set([root]);
  for (const node of seen) {
    for (const key of Object.keys(node)) {
      node[key] = target(node[key]);
      if (node[key] && typeof node[key] === "object") seen.add(node[key]);
    }
  }
  return root;
}

function render(result) {
  const parents = [];
  let size = 0;
  return JSON.stringify(result, function (key, value) {
    size += key.length + 4 + (typeof value === "string" ? value.length : 0);
    if (size > MAX_RESULT) throw new Error("the result exceeds 256 KiB; return only the fields that you need");
    if (typeof value === "bigint") return String(value);
    if (!value || typeof value !== "object") return value;
    parents.length = parents.indexOf(this) + 1;
    if (parents.includes(value)) return "[Circular]";
    parents.push(value);
    return value;
  });
}

let lastId = 0;
async function fetchThroughServer(baseUrl, input, init) {
  if (typeof input === "string" && !/^https?:/i.test(input)) {
    const { origin, pathname } = new URL(baseUrl);
    input = input.startsWith(pathname + "/") ? origin + input : baseUrl + "/" + input.replace(/^\//, "");
  }
  const request = new Request(input, init);
  const body = Buffer.from(await request.arrayBuffer()).toString("base64");
  const id = ++lastId;
  send({ fetch: { id, url: request.url, method: request.method, headers: [...request.headers], body } });
  const reply = await new Promise((resolve) => waiting.set(id, resolve));
  if (reply.error) throw new TypeError("fetch failed: " + reply.error);
  return new Response(reply.body ? Buffer.from(reply.body, "base64") : null, reply);
}

async function run({ code, spec, baseUrl }) {
  Object.assign(globalThis, { spec: resolveRefs(spec), baseUrl, fetch: (input, init) => fetchThroughServer(baseUrl, input, init) });
  const AsyncFunction = run.constructor;
  let script;
  try {
    script = AsyncFunction(`return (${code.trim().replace(/;$/, "")}\n)`);
  } catch {
    script = AsyncFunction(code);
  }
  let result = await script();
  if (typeof result === "function") result = await result(spec);
  if (result instanceof Response) result = { status: result.status, body: await result.text() };
  const text = render(result);
  return typeof result === "string" ? result : text;
}

const finish = (message) => process.stdout.write("", () => send(message));
const fail = (error) => finish({ error: String(error).slice(0, MAX_RESULT) || "failed" });
process.on("uncaughtException", fail);
require("readline").createInterface({ input: process.stdin }).on("line", (line) => {
  const message = JSON.parse(line);
  if (message.id) {
    waiting.get(message.id)(message);
    waiting.delete(message.id);
  } else {
    run(message).then((result) => finish({ result }), fail);
  }
});
