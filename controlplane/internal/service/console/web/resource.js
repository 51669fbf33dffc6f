// The list and the detail page that all kinds of resources share.

import { useState } from "preact/hooks";
import { path, query } from "./api.js";
import { DeleteButton } from "./dialog.js";
import { useCursors, useDebounced, useQuery } from "./hooks.js";
import { Badge, Card, Empty, Facts, Loaded, Page, Pager, Search, Table, Tabs, Time, html, labels } from "./ui.js";

const pageSize = 50;
const capital = (text) => text[0].toUpperCase() + text.slice(1);

export const link = (kinds, name) => html`<a class="name" href=${path`#/${kinds}/${name}`}>${name}</a>`;

// driveLink takes NAME or NAME@SNAPSHOT.
export const driveLink = (name) => html`<a class="name" href=${path`#/drives/${name.split("@")[0]}`}>${name}</a>`;

export const links = (kinds, names) => names?.length > 0 && html`<span class="row">${names.map((name) => link(kinds, name))}</span>`;

// workloadLink takes a singular type, such as sandbox.
export const workloadLink = (type, name) => link({ sandbox: "sandboxes" }[type] ?? `${type}s`, name);

export const column = {
  name: (kinds) => ({ title: "Name", cell: (r) => link(kinds, r.metadata.name) }),
  status: { title: "Status", cell: (r) => html`<${Badge} status=${statusOf(r)} />` },
  labels: { title: "Labels", type: "minor", cell: (r) => labels(r.metadata.labels) },
  created: { title: "Created", type: "minor", cell: (r) => html`<${Time} value=${r.metadata.createdAt} />` },
};

const statusOf = (r) => (r.status === "DEPLOYED" && typeof r.state === "string" ? r.state : r.status);

// PagedList shows a paged route. body may replace the table.
export function PagedList({ route, params, title, searchable = true, statuses, columns, empty, body }) {
  const [text, setText] = useState("");
  const [status, setStatus] = useState("");
  const q = useDebounced(text.trim());
  const cursors = useCursors(`${status} ${q}`);
  const list = useQuery(route + query({ ...params, q, status, limit: pageSize, cursor: cursors.cursor }), 4);
  const filters = searchable && html`
    <${Search} label="Search names and labels" value=${text} onInput=${setText} />
    ${statuses && html`
      <select aria-label="Status" onChange=${(e) => setStatus(e.target.value)}>
        <option value="">Any status</option>${statuses.map((s) => html`<option value=${s}>${capital(s)}</option>`)}
      </select>`}`;
  const filtered = q.length > 1 || status; // the API ignores one character
  const table = { columns, id: (r) => r.metadata.id ?? r.metadata.name, empty: filtered ? html`<${Empty} title="Nothing matches" />` : empty };
  return html`
    <${Card} title=${title} actions=${filters}>
      <${Loaded} query=${list}>${({ data, meta }) => html`
        <${body ?? Table} rows=${data} ...${table} />
        <${Pager} cursors=${cursors} next=${meta.nextCursor} size=${pageSize} shown=${data.length} total=${!filtered && meta.total} />`}
      <//>
    <//>`;
}

// Detail is the page of one resource. tabs and actions are functions of it.
export function Detail({ kind, kinds, name, tab, tabs, about, actions, deletion }) {
  const route = path`/${kinds}/${name}`;
  const resource = useQuery(route, 4);
  const r = resource.data;
  return html`
    <${Page} title=${name} about=${about} parent=${{ title: capital(kinds), href: `#/${kinds}` }} status=${r?.status && html`<${Badge} status=${statusOf(r)} />`}
      actions=${r && html`${actions?.(r)}${deletion && html`<${DeleteButton} kind=${kind} name=${name} route=${route} onDone=${() => (location.hash = `#/${kinds}`)} ...${deletion} />`}`}>
      <${Loaded} query=${resource}>${() => html`<${Tabs} base="#${route}" current=${tab} tabs=${tabs(r)} />`}<//>
    <//>`;
}

export const Details = ({ of: { metadata: m }, facts }) => html`
  <${Card} title="Details">
    <${Facts} of=${{
      "Display name": m.displayName !== m.name && m.displayName, ...facts, Labels: labels(m.labels),
      Created: html`<${Time} value=${m.createdAt} />${m.createdBy && ` by ${m.createdBy}`}`,
    }} />
  <//>`;

export const Events = ({ of: { events = [] } }) => html`
  <${Card} title="Events">
    <${Table} rows=${events.toReversed()} empty=${html`<${Empty} title="No events" />`} columns=${[
      { title: "Time", cell: (e) => html`<${Time} value=${e.time} />` },
      { title: "Status", cell: (e) => (e.status ? html`<${Badge} status=${e.status} />` : e.type) },
      { title: "Message", type: "wrap", cell: (e) => e.message },
    ]} />
  <//>`;

export const storageFacts = ({ drives, volumes }) => ({
  Drives: drives?.length > 0 && drives.map((d) => html`<div>${driveLink(d.name)} at <code>${d.mountPath}</code></div>`),
  Volumes: volumes?.length > 0 && volumes.map((v) => html`<div>${v.name} at <code>${v.mountPath}</code></div>`),
});
