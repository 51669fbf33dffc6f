// The file browser. Paths stay percent-encoded, because names need not be UTF-8.

import { useState } from "preact/hooks";
import { api, path, query } from "../api.js";
import { DeleteButton, ask, useSubmit } from "../dialog.js";
import { bytes, plural, visible } from "../format.js";
import { refresh, useCursors, useDebounced, useQuery } from "../hooks.js";
import { Alert, Card, Empty, Icon, Loaded, Pager, Search, Table, Time, code, html } from "../ui.js";

const pageSize = 100;
const previewBytes = 256 << 10;
const maxDownload = 512 << 20; // it is assembled in memory

function toBytes(binary) {
  const array = new Uint8Array(binary.length);
  for (let i = 0; i < array.length; i++) array[i] = binary.charCodeAt(i);
  return array;
}

const decode = (escaped) => new TextDecoder("utf-8", { ignoreBOM: true }).decode(toBytes(escaped.replace(/%([0-9a-f]{2})/gi, (_, hex) => String.fromCharCode(parseInt(hex, 16)))));
const href = (drive, parts, key = "path") => path`#/drives/${drive}/files` + query({ [key]: parts.join("/") });
const route = (drive, kind, parts) => `${path`/drives/${drive}/${kind}`}?path=/${parts.join("/")}`;

const Breadcrumbs = ({ drive, parts }) => html`
  <nav class="crumbs" aria-label="Path">${[drive, ...parts].map((part, i) => {
    const text = visible(decode(part));
    return i === parts.length ? html`<strong>${text}</strong>` : html`<a href=${href(drive, parts.slice(0, i))}>${text}</a>`;
  })}</nav>`;

function Name({ drive, parts, entry: { name, escapedName, type, target } }) {
  const key = { directory: "path", file: "file" }[type];
  const text = html`<${Icon} name=${type} /><bdi>${visible(name)}</bdi>`;
  return key
    ? html`<a class="entry" href=${href(drive, [...parts, escapedName], key)}>${text}</a>`
    : html`<span class="entry">${text}${target && html`<bdi class="muted">→ ${visible(target)}</bdi>`}</span>`;
}

function upload(drive, parts) {
  let files = [];
  const stored = new Set(); // a second attempt sends only the rest
  ask({
    title: "Upload files", button: "Upload",
    fields: [
      { label: "Files", type: "file", multiple: true, required: true, onChange: (e) => (files = [...e.target.files]), hint: 'For directories, use "agentdrive cp -r".' },
      { label: "If a name exists", name: "existing", options: ["Stop", "Replace"] },
    ],
    async submit({ existing }) {
      for (const file of files.filter((f) => !stored.has(f))) {
        await api(`${route(drive, "content", [...parts, encodeURIComponent(file.name)])}&replace=${existing === "Replace"}`, { method: "PUT", file });
        stored.add(file);
        refresh();
      }
    },
  });
}

function Actions({ drive, parts, entry: { name, escapedName, type } }) {
  const at = (kind) => route(drive, kind, [...parts, escapedName]);
  const rename = () => ask({
    title: `Rename ${visible(name)}`, button: "Rename",
    fields: [{ name: "to", label: "New name", value: name, required: true, hint: "A path that starts with / moves it within the drive." }],
    submit: ({ to }) => to === name || api(`${at("rename")}&to=${[...(to.startsWith("/") ? [] : parts), encodeURIComponent(to)].join("/")}`, { method: "POST" }),
  });
  const deletion = type === "directory"
    ? { kind: "directory", route: at("folders"), text: "Everything in it is deleted too. Snapshots keep their copies." }
    : { kind: "file", route: at("files"), text: "Snapshots keep their copies." };
  return html`<button aria-label="Rename ${visible(name)}" onClick=${rename}>Rename</button><${DeleteButton} name=${visible(name)} ...${deletion} />`;
}

function Directory({ drive, parts }) {
  const [text, setText] = useState("");
  const q = useDebounced(text);
  const cursors = useCursors(q);
  const listing = useQuery(`${route(drive, "files", parts)}&${query({ q, limit: pageSize, cursor: cursors.cursor }).slice(1)}`);
  const columns = [
    { title: "Name", type: "wrap", cell: (entry) => html`<${Name} drive=${drive} parts=${parts} entry=${entry} />` },
    { title: "Size", type: "number", cell: (e) => ({ directory: plural(e.size, "entry", "entries"), file: bytes(e.size) })[e.type] },
    { title: "Mode", type: "minor", cell: (e) => code(e.mode) },
    { title: "Owner", type: "minor", cell: (e) => `${e.uid}:${e.gid}` },
    { title: "Modified", type: "minor", cell: (e) => html`<${Time} value=${e.modified} />` },
    { type: "action several", cell: (entry) => html`<${Actions} drive=${drive} parts=${parts} entry=${entry} />` },
  ];
  return html`
    <${Card} actions=${html`
      <${Breadcrumbs} drive=${drive} parts=${parts} />
      <${Search} label="Filter this directory" value=${text} onInput=${setText} />
      <button onClick=${refresh}>Refresh</button>
      <button disabled=${!listing.data} onClick=${() => upload(drive, parts)}>Upload</button>`}>
      <${Loaded} query=${listing}>${({ entries, total, nextCursor }) => html`
        <${Table} columns=${columns} rows=${entries} id=${(e) => e.escapedName} empty=${html`<${Empty} title=${q ? "Nothing matches" : "This directory is empty"} />`} />
        <${Pager} cursors=${cursors} next=${nextCursor} size=${pageSize} shown=${entries.length} total=${total} />`}
      <//>
    <//>`;
}

async function download(drive, parts) {
  const pieces = [];
  let first, offset = 0;
  do {
    const part = await api(`${route(drive, "content", parts)}&offset=${offset}`);
    first ??= part;
    if (part.size > maxDownload) throw new Error(`The console downloads up to ${bytes(maxDownload)}. Use "agentdrive cp" for this file.`);
    if (part.version !== first.version) throw new Error("The file changed during the download. Try again.");
    pieces.push(toBytes(atob(part.data)));
    offset += pieces.at(-1).length;
  } while (offset < first.size);
  const url = URL.createObjectURL(new Blob(pieces, { type: "application/octet-stream" }));
  Object.assign(document.createElement("a"), { href: url, download: decode(parts.at(-1)) }).click();
  setTimeout(URL.revokeObjectURL, 60_000, url);
}

function Preview({ content: { data, size } }) {
  const start = toBytes(atob(data));
  const encoding = { "255,254": "utf-16le", "254,255": "utf-16be" }[start.slice(0, 2)] ?? "utf-8";
  const text = new TextDecoder(encoding).decode(start, { stream: start.length < size });
  if (size === 0) return html`<${Empty} title="This file is empty" />`;
  if (text.includes("\0")) return html`<${Empty} title="Binary file">Download it to see its contents.<//>`;
  return html`
    <pre class="output file" tabindex="0" aria-label="Contents">${text}</pre>
    ${start.length < size && html`<footer class="pager muted">The first ${bytes(start.length)} of ${bytes(size)}</footer>`}`;
}

function File({ drive, parts }) {
  const content = useQuery(`${route(drive, "content", parts)}&length=${previewBytes}`);
  const { busy, error, onSubmit } = useSubmit(() => download(drive, parts));
  return html`
    <${Card} actions=${html`
      <${Breadcrumbs} drive=${drive} parts=${parts} />
      <span class="muted">${content.data && bytes(content.data.size)}</span>
      <button onClick=${refresh}>Refresh</button>
      <form onSubmit=${onSubmit}><button aria-busy=${busy} disabled=${!content.data}>Download</button></form>`}>
      ${error && html`<${Alert}>${error.message}<//>`}
      <${Loaded} query=${content}>${(data) => html`<${Preview} content=${data} />`}<//>
    <//>`;
}

export function Files({ drive, params }) {
  const escaped = (params.get("file") ?? params.get("path") ?? "").replace(/[^\w%./~-]/gu, encodeURIComponent);
  return html`<${params.get("file") ? File : Directory} key=${escaped} drive=${drive} parts=${escaped.split("/").filter(Boolean)} />`;
}
