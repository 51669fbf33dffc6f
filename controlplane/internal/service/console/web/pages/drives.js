import { api, path, query } from "../api.js";
import { ask, nameField } from "../dialog.js";
import { bytes, count, duration, rate, visible } from "../format.js";
import { useQuery } from "../hooks.js";
import { Throughput } from "../plot.js";
import { Detail, Details, PagedList, column, driveLink, workloadLink } from "../resource.js";
import { Alert, Badge, Card, Empty, Icon, Loaded, LongTable, Meter, Page, Stat, Stats, Table, Time, code, html, labels } from "../ui.js";
import { Changes } from "./changes.js";
import { Files } from "./files.js";
import { History } from "./history.js";
import { Locks } from "./locks.js";
import { Snapshots } from "./snapshots.js";

const quotaField = { name: "size", label: "Quota in GiB", type: "number", min: 1 };

const create = () => ask({
  title: "New drive", button: "Create", fields: [nameField, { ...quotaField, hint: "Leave empty for no limit" }],
  async submit({ name, size }) {
    const drive = await api("/drives", { method: "POST", body: { metadata: { name: name.trim() }, spec: { size: Number(size) } } });
    location.hash = path`#/drives/${drive.metadata.name}`;
  },
});

const setQuota = (drive) => ask({
  title: "Set the quota", button: "Save", fields: [{ ...quotaField, required: true, value: drive.spec.size }],
  submit: ({ size }) => api(path`/drives/${drive.metadata.name}`, { method: "PUT", body: { metadata: {}, spec: { size: Number(size) } } }),
});

const perSecond = (n) => `${count(Math.round(n))}/s`;
const latency = ({ latency, slowed }) => duration(latency * 1000) + (slowed ? ` (${slowed})` : "");
const rateLimit = (u) => [u.maxOps && `${count(u.maxOps)} ops/s`, u.maxBandwidth && rate(u.maxBandwidth)].filter(Boolean).join(", ") || "None";

// withDepths adds the indentation of each fork. The API lists a fork below its parent, which may be on an earlier page.
function withDepths(drives) {
  const depths = new Map();
  return drives.map((drive) => {
    const depth = drive.forkOf ? (depths.get(drive.forkOf) ?? 0) + 1 : 0;
    depths.set(drive.metadata.name, depth);
    return { ...drive, depth };
  });
}

// expiry says when the control plane will delete a fork.
const expiry = ({ expiresAt, endsWith }) => (expiresAt ? html`<${Time} value=${expiresAt} />` : endsWith && `with ${endsWith}`);

const nameColumn = {
  title: "Name",
  cell: ({ metadata, forkOf, depth }) => forkOf
    ? html`<span class="entry" style=${{ marginLeft: `${Math.min(depth, 6) * 16}px` }}><${Icon} name="fork" />${driveLink(metadata.name)}<span class="muted">fork of ${forkOf}</span></span>`
    : driveLink(metadata.name),
};

const forkStateColumn = {
  title: "Fork",
  cell: ({ metadata, forkState }) => forkState === "changed"
    ? html`<a href=${path`#/drives/${metadata.name}/changes`} title="Review its changes"><${Badge} status=${forkState} /></a>`
    : forkState && html`<${Badge} status=${forkState} />`,
};

// Origin says in the heading of a fork where it comes from.
function Origin({ name }) {
  const parent = useQuery(path`/drives/${name}/family`).data?.ancestors[0];
  if (!parent) return null;
  return parent.deleted
    ? `Fork of ${parent.name}, which was deleted`
    : html`Fork of ${driveLink(parent.name)} · <a href=${path`#/drives/${name}/changes`}>Review its changes</a>`;
}

function DriveTable({ rows, ...table }) {
  const usage = useQuery(rows.length > 0 && `/drive-usage${query({ drives: rows.map((d) => d.metadata.name).join() })}`, 3);
  const byName = new Map(usage.data?.map((u) => [u.name, u]));
  const figure = (title, show, type = "") => ({
    title,
    type: `number ${type}`,
    cell: (d) => {
      const u = byName.get(d.metadata.name);
      if (!u) return "…";
      return u.unknown ? "unknown" : show(u);
    },
  });
  const columns = [
    nameColumn,
    ...(rows.some((d) => d.forkState) ? [forkStateColumn] : []),
    figure("Size", (u) => bytes(u.bytes) + (u.maxBytes ? ` of ${bytes(u.maxBytes)}` : "")),
    figure("Files", (u) => count(u.files), "minor"),
    figure("Mounts", (u) => count(u.mountCount)),
    figure("Operations", (u) => perSecond(u.activity.ops), "minor"),
    figure("Read", (u) => rate(u.throughput[0]?.read), "minor"),
    figure("Write", (u) => rate(u.throughput[0]?.write), "minor"),
    ...(rows.some(expiry) ? [{ title: "Expires", cell: (d) => expiry(d) || "–" }] : []),
    column.labels, column.created,
  ];
  return html`${usage.error && html`<${Alert}>${usage.error.message}<//>`}<${Table} ...${table} rows=${withDepths(rows)} columns=${columns} />`;
}

const mountColumns = [
  { title: "Mount", type: "wrap", cell: (m) => (m.name ? code(visible(m.name)) : html`<span class="muted">on a host</span>`) },
  { title: "Workload", cell: ({ workload: w }) => (w ? workloadLink(w.type, w.name) : "–") },
  { title: "Drive path", type: "wrap minor", cell: (m) => code(visible(m.drivePath)) },
  { title: "Mode", cell: (m) => ({ rw: "read-write", ro: "read-only" })[m.mode] ?? m.mode },
  { title: "Ops", type: "number minor", cell: (m) => perSecond(m.activity.ops) },
  { title: "Read, write", type: "number minor", cell: (m) => html`${rate(m.activity.read)}<br />${rate(m.activity.write)}` },
  { title: "Latency", type: "number minor", cell: (m) => latency(m.activity) },
  { title: "Recalls", type: "number minor", cell: (m) => perSecond(m.activity.recalls) },
  { title: "Since", type: "minor", cell: (m) => html`<${Time} value=${m.since} />` },
];

const Quota = ({ label, value, max, format }) => html`
  <${Stat} label=${label} value=${format(value)} note=${max ? `of ${format(max)}` : "No quota"}>${max && html`<${Meter} label=${label} value=${value} max=${max} />`}<//>`;

const Activity = ({ name }) => html`
  <${Loaded} query=${useQuery(path`/drives/${name}/usage`, 2)}>${(u) => html`
    <${Stats}>
      <${Quota} label="Size" value=${u.bytes} max=${u.maxBytes} format=${bytes} />
      <${Quota} label="Files" value=${u.files} max=${u.maxFiles} format=${count} />
      <${Stat} label="Read" value=${rate(u.throughput.at(-1)?.read)} note="Without cache hits" />
      <${Stat} label="Write" value=${rate(u.throughput.at(-1)?.write)} note="Before replication" />
    <//>
    <${Stats}>
      <${Stat} label="Operations" value=${perSecond(u.activity.ops)} note="At the metadata servers" />
      <${Stat} label="Latency" value=${latency(u.activity)} note="Mean of an operation" />
      <${Stat} label="Lease recalls" value=${perSecond(u.activity.recalls)} note="Between mounts" />
      <${Stat} label="Rate limit" value=${rateLimit(u)} note="Over all mounts" />
    <//>
    <${Throughput} samples=${u.throughput} />
    <${Card} title="Mounts" actions=${html`<span class="muted">${count(u.mountCount)}</span>`}>
      <${LongTable} columns=${mountColumns} rows=${u.mounts ?? []} empty=${html`<${Empty} title="Not mounted" command="agentdrive mount ${name} DIR" />`} />
    <//>`}
  <//>`;

// settingFacts shows {"shared_pages": true} as "Shared pages: on".
const settingFacts = (settings) => Object.fromEntries(Object.entries(settings).map(([name, value]) => [
  name[0].toUpperCase() + name.slice(1).replaceAll("_", " "), value === true ? "on" : value,
]));

const Settings = ({ drive }) => html`
  <${Loaded} query=${useQuery(path`/drives/${drive.metadata.name}/settings`)}>${(settings) => html`
    <${Details} of=${drive} facts=${{ Region: drive.spec.region, Expires: expiry(drive), "External ID": drive.metadata.externalId, ...settingFacts(settings) }} />`}
  <//>
  <${Card} title="Permissions">
    <${Table} rows=${drive.spec.permissions ?? []} empty=${html`<${Empty} title="No rules">Every workload of the workspace can read and write.<//>`} columns=${[
      { title: "Workloads with labels", cell: (p) => labels(p.labels) || "All" },
      { title: "Mode", cell: (p) => p.mode + (p.append ? ", append" : "") },
      { title: "Path", cell: (p) => code(p.path ?? "/") },
    ]} />
  <//>`;

// Links from earlier releases keep working. There, "history" was the tab of snapshots and forks, so
// the History tab is at "log", like its REST route and its command.
const renamedTabs = new Map([["history", "snapshots"], ["timeline", "log"]]);

export const Drives = ({ name, tab, params }) => name
  ? html`
    <${Detail} kind="drive" kinds="drives" name=${name} tab=${renamedTabs.get(tab) ?? tab} about=${html`<${Origin} name=${name} />`}
      deletion=${{ typed: true, text: "All its files and snapshots are deleted, and its mounts stop working. Its forks stay. This cannot be undone." }}
      actions=${(drive) => html`${expiry(drive) && html`<span class="muted">Expires ${expiry(drive)}</span>`}<button onClick=${() => setQuota(drive)}>Set quota</button>`}
      tabs=${(drive) => ({
        Activity: () => html`<${Activity} name=${name} />`,
        Files: () => html`<${Files} drive=${name} params=${params} />`,
        History: { id: "log", view: () => html`<${History} drive=${name} params=${params} />` },
        Snapshots: () => html`<${Snapshots} drive=${name} />`,
        Changes: () => html`<${Changes} drive=${name} params=${params} />`,
        Locks: () => html`<${Locks} drive=${name} />`,
        Settings: () => html`<${Settings} drive=${drive} />`,
      })} />`
  : html`
    <${Page} title="Drives" about="Replicated filesystems that many sandboxes and hosts mount at once." actions=${html`<button class="primary" onClick=${create}>New drive</button>`}>
      <${PagedList} route="/drives" params=${{ group: "forks" }} body=${DriveTable} empty=${html`<${Empty} title="No drives yet" command="agentdrive drive create NAME" />`} />
    <//>`;
