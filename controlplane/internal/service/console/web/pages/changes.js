// The differences between two versions of a drive.

import { useState } from "preact/hooks";
import { api, path, query } from "../api.js";
import { bytes, count, visible } from "../format.js";
import { refresh, useDebounced, useQuery } from "../hooks.js";
import { Alert, Badge, Card, Empty, Icon, Loaded, LongTable, Search, html } from "../ui.js";
import { merge } from "./history.js";

const maxChanges = 20_000;
const maxLines = 5000;

// loadDiff reads the pages at once, because a cursor lasts only for a minute.
async function loadDiff(route, options) {
  let changes = [], cursor = "";
  do {
    const page = await api(route + path`&cursor=${cursor}`, options);
    [changes, cursor] = [changes.concat(page.changes), page.nextCursor];
  } while (cursor && changes.length < maxChanges);
  return { changes, cut: Boolean(cursor) };
}

const lineTones = { "+": "good", "-": "bad", "@": "muted", "\\": "muted" };
const omissions = { binary: "This is not a UTF-8 text file.", large: "This file is larger than 256 KiB." };

function Lines({ patch, omitted }) {
  if (!patch) return html`<p class="padded muted">${omissions[omitted] ?? "No lines have changed."}</p>`;
  const lines = patch.slice(0, -1).split("\n");
  const text = (line) => line.replace(/\r$/, "␍").split("\t").map(visible).join("\t");
  return html`
    <pre class="patch" tabindex="0" aria-label="Changed lines">${lines.slice(0, maxLines).map((line) => html`<div class=${lineTones[line[0]]}>${text(line)}</div>`)}</pre>
    ${lines.length > maxLines && html`<footer class="pager muted">The first ${count(maxLines)} of ${count(lines.length)} lines</footer>`}`;
}

// attributes names what differs besides the content.
function attributes({ old, new: now }) {
  const describe = (f) => [f.type, `mode ${f.mode}`, `owner ${f.uid}:${f.gid}`, bytes(f.size)];
  if (!old || !now) return (old ?? now).type === "file" && bytes((old ?? now).size);
  const before = describe(old);
  return describe(now).flatMap((after, i) => (after === before[i] ? [] : `${before[i]} → ${after}`)).join(", ");
}

function Change({ change, patchRoute }) {
  const [open, setOpen] = useState(false);
  const file = change.new ?? change.old;
  const hasContent = (change.old?.size || change.new?.size) && (change.written || !change.old || !change.new);
  const patch = useQuery(open && hasContent && `${patchRoute}&path=${file.escapedPath}&oldPath=${change.old?.escapedPath ?? ""}`);
  return html`
    <details class="change" onToggle=${(e) => setOpen(e.target.open)}>
      <summary>
        <${Badge} status=${change.kind} />
        <span class="entry"><${Icon} name=${file.type} /><code>${change.kind === "renamed" && html`<bdi>${visible(change.old.path)}</bdi> → `}<bdi>${visible(change.path)}</bdi></code></span>
        <span class="muted">${attributes(change)}</span>
      </summary>
      ${open && (hasContent ? html`<${Loaded} query=${patch}>${Lines}<//>` : html`<${Lines} />`)}
    </details>`;
}

const ChangeList = ({ rows, patchRoute }) => rows.length === 0
  ? html`<${Empty} title="No changes" />`
  : rows.map((change) => html`<${Change} key=${(change.new ?? change.old).escapedPath} change=${change} patchRoute=${patchRoute} />`);

function Comparison({ drive, params, parent, snapshots, relatives }) {
  const [text, setText] = useState("");
  const below = useDebounced(text);
  const sides = { from: params.get("from") ?? (parent ? "" : snapshots[0] ?? relatives[0]), to: params.get("to") ?? drive };
  const route = path`/drives/${sides.to}/diff?from=${sides.from}&path=${below}`;
  const select = (label, side, versions) => html`
    <label class="row side">${label}
      <select name=${side} value=${sides[side]} onChange=${(e) => (location.hash = path`#/drives/${drive}/changes` + query({ ...sides, [side]: e.target.value }))}>
        ${[...new Set([...versions, sides[side]])].map((v) => html`<option value=${v}>${v || "When forked or last merged"}</option>`)}
      </select>
    </label>`;
  return html`
    <${Card} actions=${html`
      <div class="row side">${select("From", "from", [...(parent ? [""] : []), ...snapshots, ...relatives])}${select("To", "to", [drive, ...snapshots])}</div>
      <${Search} label="Only below this path" value=${text} onInput=${setText} />
      <button onClick=${refresh}>Refresh</button>
      ${parent && !sides.from && sides.to === drive && !text && html`<button class="primary" onClick=${() => merge(drive, parent)}>Merge</button>`}`}>
      <${Loaded} query=${useQuery(route, 0, loadDiff)}>${({ changes, cut }) => html`
        ${cut && html`<${Alert} tone="busy">These are the first ${count(changes.length)} changes. Enter a path to see others.<//>`}
        <${LongTable} body=${ChangeList} rows=${changes} patchRoute=${path`/drives/${sides.to}/patch?from=${sides.from}`} />`}
      <//>
    <//>`;
}

export const Changes = ({ drive, params }) => html`
  <${Loaded} query=${useQuery(path`/drives/${drive}/history`)}>${(history) => {
    const snapshots = history.snapshots.map((s) => `${drive}@${s.name}`).reverse();
    const relatives = [...history.ancestors, ...history.forks].filter((r) => !r.deleted).map((r) => r.name);
    const parent = !history.ancestors[0]?.deleted && history.ancestors[0]?.name;
    return snapshots.length + relatives.length > 0
      ? html`<${Comparison} ...${{ drive, params, parent, snapshots, relatives }} />`
      : html`<${Card}><${Empty} title="Nothing to compare with">Take a snapshot or make a fork under History.<//><//>`;
  }}<//>`;
