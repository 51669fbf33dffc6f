import { useEffect, useState } from "preact/hooks";
import { api, chunks, failure, gateway, gatewayJSON, path } from "../api.js";
import { DeleteButton, ask, nameField } from "../dialog.js";
import { duration, mebibytes, plain } from "../format.js";
import { useQuery } from "../hooks.js";
import { Output } from "../logs.js";
import { Detail, Details, Events, PagedList, column, driveLink, storageFacts } from "../resource.js";
import { Terminal } from "../terminal.js";
import { Alert, Badge, Card, Empty, Loaded, LongTable, Page, Table, Time, chips, code, html } from "../ui.js";

const maxOutput = 512 << 10; // characters

// What a sandbox reports is untrusted, and may not even be a string.
const text = (value) => String(value ?? "");

const create = () => ask({
  title: "New sandbox", button: "Create",
  fields: [
    nameField,
    { name: "image", label: "Image", required: true, value: "blaxel/base-image" },
    { name: "memory", label: "Memory in MiB", type: "number", required: true, min: 128, value: 1024 },
    { name: "ttl", label: "Lifetime", hint: "Such as 30m or 7d; leave empty to keep it" },
  ],
  async submit({ name, image, memory, ttl }) {
    const runtime = { image: image.trim(), memory: Number(memory), ttl: ttl.trim() };
    const sandbox = await api("/sandboxes", { method: "POST", body: { metadata: { name: name.trim() }, spec: { runtime } } });
    location.hash = path`#/sandboxes/${sandbox.metadata.name}`;
  },
});

function ProcessOutput({ route, title }) {
  const [state, setState] = useState({ output: "" });
  useEffect(() => {
    const request = new AbortController();
    let output = "";
    (async () => {
      const response = await gateway(`${route}/logs/stream`, { signal: request.signal });
      if (!response.ok) throw await failure(response);
      for await (const chunk of chunks(response)) setState({ output: (output = (output + chunk).slice(-maxOutput)) });
      setState({ output, ended: true });
    })().catch((error) => request.signal.aborted || setState({ output, error }));
    return () => request.abort();
  }, [route]);
  const { output, ended, error } = state;
  return html`
    <${Card} title="Output of ${title}" actions=${html`<span class="muted">${output.length === maxOutput && "Only the end is shown. "}${ended || error ? "Ended" : "Following"}</span>`}>
      ${error && html`<${Alert}>${error.message}<//>`}
      <${Output} label="Output">${plain(output.replace(/^\[keepalive\]\n/gm, "").replace(/^std(out|err):/gm, ""))}<//>
    <//>`;
}

function Processes({ name, selected }) {
  const route = path`/sandboxes/${name}/process`;
  const processes = useQuery(route, 4, gatewayJSON);
  const run = () => ask({
    title: "Run a command", button: "Run", fields: [{ name: "command", label: "Command", required: true }],
    async submit({ command }) {
      const { pid } = await gatewayJSON(route, { method: "POST", body: { command } });
      location.hash = path`#/sandboxes/${name}/processes/${pid}`;
    },
  });
  const kill = (p) => ask({
    title: `Kill process ${p.pid}?`, text: text(p.command), button: "Kill", danger: true,
    submit: () => gatewayJSON(route + path`/${p.pid}/kill`, { method: "DELETE" }),
  });
  const columns = [
    { title: "Process", cell: (p) => html`<a class="name" href=${path`#/sandboxes/${name}/processes/${p.pid}`}>${text(p.name || p.pid)}</a>` },
    { title: "Command", type: "wrap", cell: (p) => code(text(p.command).slice(0, 300)) },
    { title: "Status", cell: (p) => html`<${Badge} status=${p.status} />` },
    { title: "Exit code", type: "number minor", cell: (p) => p.status !== "running" && text(p.exitCode) },
    { title: "Started", type: "minor", cell: (p) => html`<${Time} value=${p.startedAt} />` },
    { type: "action", cell: (p) => p.status === "running" && html`<button class="danger" onClick=${() => kill(p)}>Kill</button>` },
  ];
  return html`
    ${selected && html`<${ProcessOutput} key=${selected} route=${route + path`/${selected}`} title="process ${selected}" />`}
    <${Card} title="Processes" actions=${html`<span class="muted">Select one for its logs</span><button onClick=${run}>Run a command</button>`}>
      <${Loaded} query=${processes}>${(list) => html`
        <${LongTable} columns=${columns} rows=${list.toSorted((a, b) => new Date(b.startedAt) - new Date(a.startedAt))} id=${(p) => p.pid}
          empty=${html`<${Empty} title="No processes">Those started through the API or an SDK appear here.<//>`} />`}
      <//>
    <//>`;
}

function Mounts({ name }) {
  const route = path`/sandboxes/${name}/drives/mount`;
  const mount = () => ask({
    title: "Mount a drive", button: "Mount",
    fields: [
      { name: "driveName", label: "Drive", required: true },
      { name: "mountPath", label: "Mount point", required: true, value: "/mnt/data" },
      { name: "drivePath", label: "Path in the drive", value: "/" },
      { name: "mode", label: "Mode", options: ["read-write", "read-only"] },
    ],
    submit: ({ mode, ...values }) => gatewayJSON(route, { method: "POST", body: { ...values, readOnly: mode === "read-only" } }),
  });
  const unmount = (m) => ask({
    title: `Unmount ${m.mountPath}?`, button: "Unmount", danger: true,
    submit: () => gatewayJSON(route + m.mountPath.split("/").map(encodeURIComponent).join("/"), { method: "DELETE" }),
  });
  return html`
    <${Card} title="Drives" actions=${html`<button onClick=${mount}>Mount a drive</button>`}>
      <${Loaded} query=${useQuery(route, 0, gatewayJSON)}>${({ mounts }) => html`
        <${Table} rows=${mounts ?? []} empty=${html`<${Empty} title="No drives are mounted" />`} columns=${[
          { title: "Drive", cell: (m) => driveLink(m.driveName) },
          { title: "Mount point", type: "wrap", cell: (m) => code(m.mountPath) },
          { title: "Drive path", type: "wrap minor", cell: (m) => code(m.drivePath) },
          { title: "Mode", cell: (m) => (m.readOnly ? "read-only" : "read-write") },
          { type: "action", cell: (m) => html`<button class="danger" onClick=${() => unmount(m)}>Unmount</button>` },
        ]} />`}
      <//>
    <//>`;
}

function Previews({ name }) {
  const route = path`/sandboxes/${name}/previews`;
  const publish = () => ask({
    title: "New preview", button: "Create",
    fields: [
      nameField,
      { name: "port", label: "Port", type: "number", required: true, value: 3000 },
      { name: "access", label: "Access", options: ["By token", "Public"] },
    ],
    submit: ({ name, port, access }) => api(route, { method: "POST", body: { metadata: { name: name.trim() }, spec: { port: Number(port), public: access === "Public" } } }),
  });
  const share = ({ metadata, spec }) => ask({
    title: `Create a link to ${metadata.name}?`, text: "Anyone who has the link can use this port for 24 hours.", button: "Create",
    submit: () => api(route + path`/${metadata.name}/tokens`, { method: "POST", body: { metadata: {}, spec: {} } }),
    show: ({ spec: { token } }) => html`<a href=${spec.url + path`/?bl_preview_token=${token}`} target="_blank" rel="noreferrer">${spec.url}</a>`,
  });
  return html`
    <${Card} title="Previews" actions=${html`<button onClick=${publish}>New preview</button>`}>
      <${Loaded} query=${useQuery(route, 10)}>${(previews) => html`
        <${Table} rows=${previews} empty=${html`<${Empty} title="No previews">A preview publishes a port under a host name of its own.<//>`} columns=${[
          { title: "Name", cell: (p) => p.metadata.name },
          { title: "Port", type: "number", cell: (p) => p.spec.port },
          { title: "Access", cell: (p) => (p.spec.public ? "Public" : "By token") },
          { title: "URL", type: "wrap", cell: ({ spec: { url } }) => html`<a href=${url} target="_blank" rel="noreferrer">${url}</a>` },
          {
            type: "action",
            cell: (p) => html`
              ${!p.spec.public && html`<button onClick=${() => share(p)}>Get a link</button>`}
              <${DeleteButton} kind="preview" name=${p.metadata.name} route=${route + path`/${p.metadata.name}`} />`,
          },
        ]} />`}
      <//>
    <//>`;
}

// Overview sends nothing to the sandbox, and so leaves it in standby.
const Overview = ({ sandbox: s, sandbox: { spec } }) => html`
  <${Details} of=${s} facts=${{
    Image: code(spec.runtime?.image), Memory: mebibytes(spec.runtime?.memory), Region: spec.region, URL: code(s.metadata.url),
    "Root volume": spec.runtime?.storageMb > 0 && mebibytes(spec.runtime.storageMb), ...storageFacts(spec),
    Overlay: s.overlay && html`${driveLink(s.overlay.from)} at ${code(s.overlay.mountPath)}`,
    "Allowed domains": chips(spec.network?.allowedDomains), "Forbidden domains": chips(spec.network?.forbiddenDomains),
    "Last used": html`<${Time} value=${s.lastUsedAt} />`, Expires: s.expiresIn >= 0 && `in ${duration(s.expiresIn * 1000)}`,
  }} />
  <${Previews} name=${s.metadata.name} />
  <${Events} of=${s} />`;

const columns = [
  column.name("sandboxes"), column.status,
  { title: "Image", type: "minor", cell: (s) => code(s.spec.runtime?.image) },
  { title: "Memory", type: "number", cell: (s) => mebibytes(s.spec.runtime?.memory) },
  column.labels, column.created,
];

const deletionText = "Its processes end, and its files outside drives and volumes are lost. So are the uncommitted changes of an overlay, unless it commits at its end.";

export const Sandboxes = ({ name, tab, item }) => name
  ? html`
    <${Detail} kind="sandbox" kinds="sandboxes" name=${name} tab=${tab} deletion=${{ text: deletionText }}
      tabs=${(sandbox) => ({
        Overview: () => html`<${Overview} sandbox=${sandbox} />`,
        Terminal: () => html`<${Terminal} sandbox=${name} />`,
        Processes: () => html`<${Processes} name=${name} selected=${item} />`,
        Drives: () => html`<${Mounts} name=${name} />`,
      })} />`
  : html`
    <${Page} title="Sandboxes" about="Isolated containers for untrusted code." actions=${html`<button class="primary" onClick=${create}>New sandbox</button>`}>
      <${PagedList} route="/sandboxes" columns=${columns} statuses=${["deployed", "deploying", "building", "failed", "terminated"]}
        empty=${html`<${Empty} title="No sandboxes yet" command="agentdrive sandbox create NAME" />`} />
    <//>`;
