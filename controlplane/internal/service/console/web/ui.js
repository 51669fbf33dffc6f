// The components that all pages share. Preact inserts every value as text.

import { h } from "preact";
import { useEffect, useState } from "preact/hooks";
import htm from "htm";
import { count, relative } from "./format.js";
import { refresh } from "./hooks.js";

export const html = htm.bind(h);

const icons = {
  cluster: "M3 12h4l3-8 4 16 3-8h4",
  drives: "M3 13l3-8h12l3 8v6H3zM3 13h18M7 16h.01M11 16h.01",
  volumes: "M4 6c0-4 16-4 16 0s-16 4-16 0v12c0 4 16 4 16 0V6M4 12c0 4 16 4 16 0",
  sandboxes: "M12 3l8 4.5v9L12 21l-8-4.5v-9zM4 7.5l8 4.5 8-4.5M12 12v9",
  agents: "M5 8h14v11H5zM12 8V4M9 13v1M15 13v1M2 13v2M22 13v2",
  functions: "M8 6l-6 6 6 6M16 6l6 6-6 6M13 5l-2 14",
  jobs: "M10 6h11M10 12h11M10 18h11M3 6l1 1 2-2M3 12l1 1 2-2M3 18l1 1 2-2",
  models: "M12 3l2 7 7 2-7 2-2 7-2-7-7-2 7-2z",
  policies: "M12 3l8 3v6c0 5-4 8-8 9-4-1-8-4-8-9V6z",
  metrics: "M4 20V10M10 20V4M16 20v-7M21 20H3",
  traces: "M3 6h10M7 12h14M11 18h7",
  keys: "M11 13a4 4 0 1 0 0 .01M10 11l9-8M16 6l3 3",
  snapshot: "M12 8a4 4 0 1 0 .01 0M12 2v6M12 16v6",
  fork: "M7 2v20M7 17c0-6 11-2 11-9M18 3a2.5 2.5 0 1 0 .01 0",
  directory: "M3 5h6l2 3h10v11H3z",
  file: "M6 3h8l4 4v14H6zM14 3v4h4",
  symlink: "M5 19v-6a4 4 0 0 1 4-4h10M15 5l4 4-4 4",
  special: "M12 4l8 8-8 8-8-8z",
};

export const Icon = ({ name }) => html`<svg class="icon ${name}" viewBox="0 0 24 24" aria-hidden="true"><path d=${icons[name]} /></svg>`;

export function Page({ title, parent, status, about, actions, children }) {
  useEffect(() => void (document.title = `${title} · Agent Drive`), [title]);
  return html`
    <header class="page">
      <div>
        ${parent && html`<a class="parent" href=${parent.href}>${parent.title}</a>`}
        <div class="row"><h1>${title}</h1>${status}</div>
        ${about && html`<p class="muted">${about}</p>`}
      </div>
      <div class="row">${actions}</div>
    </header>
    ${children}`;
}

export const Card = ({ title, actions, children }) => html`
  <section class="card">
    ${(title || actions) && html`<header>${title && html`<h2>${title}</h2>`}${actions}</header>`}
    ${children}
  </section>`;

// Tabs shows the content of the current tab. tabs maps each title to a function, or to {id, view}
// if the tab has another name in links than its title in lower case.
export function Tabs({ base, current, tabs }) {
  const all = Object.entries(tabs).map(([title, tab]) => ({ title, id: tab.id ?? title.toLowerCase(), view: tab.view ?? tab }));
  const selected = all.find((tab) => tab.id === current) ?? all[0];
  return html`
    <nav class="tabs" aria-label="Views" hidden=${all.length === 1}>
      ${all.map((tab) => html`<a href="${base}/${tab.id}" aria-current=${tab === selected ? "page" : undefined}>${tab.title}</a>`)}
    </nav>
    <div class="stack" key=${selected.id}>${selected.view()}</div>`;
}

export const Alert = ({ tone = "bad", children }) => html`<div class="alert ${tone}" role="alert">${children}</div>`;

export const Empty = ({ title, command, children }) => html`
  <div class="empty"><strong>${title}</strong>${children && html`<p>${children}</p>`}${command && html`<code>${command}</code>`}</div>`;

// Loaded calls its child with the data of a query, and otherwise shows its state.
export const Loaded = ({ query: { data, error }, children }) => html`
  ${error && html`<${Alert}><span>${error.message}${data && " The data below may be out of date."}</span><button onClick=${refresh}>Retry</button><//>`}
  ${data ? children(data) : !error && html`<div class="loading" role="status" aria-label="Loading"><i /><i /><i /></div>`}`;

// Table takes columns of {title, cell, type}. The type is a class: number, action or
// minor, which narrow windows hide.
export const Table = ({ columns, rows, id = (_, i) => i, empty }) => rows.length === 0 ? empty : html`
  <div class="scroll"><table>
    <thead><tr>${columns.map((c) => html`<th class=${c.type} scope="col">${c.title}</th>`)}</tr></thead>
    <tbody>${rows.map((row, i) => html`<tr key=${id(row, i)}>${columns.map((c) => html`<td class=${c.type}>${c.cell(row)}</td>`)}</tr>`)}</tbody>
  </table></div>`;

export function Pager({ cursors, next, size, shown, total }) {
  const first = cursors.page * size;
  return (shown > 0 || first > 0) && html`
    <footer class="pager">
      <span class="muted">${shown > 0 && `${count(first + 1)}–${count(first + shown)}${total ? ` of ${count(total)}` : ""}`}</span>
      ${(next || first > 0) && html`
        <button disabled=${first === 0} onClick=${cursors.back}>Previous</button>
        <button disabled=${!next} onClick=${() => cursors.forward(next)}>Next</button>`}
    </footer>`;
}

// LongTable pages through rows that are all in memory. body may replace the table.
export function LongTable({ rows, body = Table, ...table }) {
  const size = 50;
  const [wanted, setPage] = useState(0);
  const page = Math.min(wanted, Math.max(0, Math.ceil(rows.length / size) - 1));
  const shown = rows.slice(page * size, (page + 1) * size);
  const cursors = { page, back: () => setPage(page - 1), forward: () => setPage(page + 1) };
  return html`
    <${body} rows=${shown} ...${table} />
    ${rows.length > size && html`<${Pager} cursors=${cursors} next=${(page + 1) * size < rows.length} size=${size} shown=${shown.length} total=${rows.length} />`}`;
}

export const Search = ({ value, onInput, label }) =>
  html`<input type="search" placeholder="${label}  ( / )" aria-label=${label} maxlength="200" value=${value} onInput=${(e) => onInput(e.target.value)} />`;

const tones = {
  good: "deployed running ready healthy up succeeded completed active ok added merged",
  busy: "deploying building uploading pending deleting cancelling degraded canary draining modified changed undone",
  bad: "failed down killed error expired not-serving removed",
};

export function Badge({ status }) {
  const word = String(status).toLowerCase();
  const tone = Object.keys(tones).find((t) => tones[t].split(" ").includes(word.replace(" ", "-")));
  return html`<span class="badge ${tone ?? ""}">${word}</span>`;
}

export const Time = ({ value }) => value ? html`<time title=${new Date(value).toLocaleString()}>${relative(value)}</time>` : "–";

export const Meter = ({ value, max, label }) =>
  html`<meter aria-label=${label} value=${value} max=${max || 1} low=${(max || 1) * 0.8} high=${(max || 1) * 0.9} optimum="0" />`;

export const Stats = ({ children }) => html`<div class="stats">${children}</div>`;

export const Stat = ({ label, value, note, children }) =>
  html`<div class="stat"><span class="muted">${label}</span><strong>${value}</strong>${children}<small class="muted">${note}</small></div>`;

// Facts lists the entries of an object that have a value.
export const Facts = ({ of }) =>
  html`<dl>${Object.entries(of).map(([name, value]) => (value || value === 0) && html`<dt>${name}</dt><dd>${value}</dd>`)}</dl>`;

export const chips = (texts) => texts?.length > 0 && html`<span class="chips">${texts.map((text) => html`<span>${text}</span>`)}</span>`;
export const labels = (map) => chips(Object.entries(map ?? {}).map(([name, value]) => `${name}=${value}`));
export const code = (text) => text && html`<code>${text}</code>`;
