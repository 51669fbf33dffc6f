// A list of changed paths, with their lines.

import { useState } from "preact/hooks";
import { api, path } from "../api.js";
import { bytes, count, plural, visible } from "../format.js";
import { useQuery } from "../hooks.js";
import { Alert, Badge, Empty, Icon, Loaded, LongTable, html } from "../ui.js";

const maxChanges = 20_000;
const maxLines = 5000;

// loadDiff reads the pages at once, because a cursor lasts only for a minute.
export async function loadDiff(route, options) {
  let changes = [], cursor = "", gitPrograms;
  do {
    const page = await api(route + path`&cursor=${cursor}`, options);
    [changes, cursor] = [changes.concat(page.changes), page.nextCursor];
    gitPrograms ??= page.gitPrograms;
  } while (cursor && changes.length < maxChanges);
  return { changes, gitPrograms, cut: Boolean(cursor) };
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

function Change({ change, patchRoute, expanded }) {
  const [open, setOpen] = useState(expanded || Boolean(change.lines?.patch || change.lines?.omitted));
  const file = change.new ?? change.old;
  const hasContent = (change.old?.size || change.new?.size) && (change.written || !change.old || !change.new);
  const patch = useQuery(open && hasContent && !change.lines && `${patchRoute}&path=${file.escapedPath}&oldPath=${change.old?.escapedPath ?? ""}`);
  return html`
    <details class="change" open=${open} onToggle=${(e) => setOpen(e.target.open)}>
      <summary>
        <${Badge} status=${change.kind} />
        <span class="entry"><${Icon} name=${file.type} /><code>${change.kind === "renamed" && html`<bdi>${visible(change.old.path)}</bdi> → `}<bdi>${visible(change.path)}</bdi></code></span>
        <span class="muted">${attributes(change)}</span>
      </summary>
      ${open && (hasContent && !change.lines ? html`<${Loaded} query=${patch}>${Lines}<//>` : html`<${Lines} ...${change.lines} />`)}
    </details>`;
}

export const ChangeList = ({ rows, patchRoute, expanded = false }) => rows.length === 0
  ? html`<${Empty} title="No changes" />`
  : rows.map((change) => html`<${Change} key=${(change.new ?? change.old).escapedPath} change=${change} patchRoute=${patchRoute} expanded=${expanded} />`);

// Folder is .git or an ignored directory. Its changes are loaded when it is opened.
function Folder({ change, routeOf, patchRoute }) {
  const [open, setOpen] = useState(false);
  const inside = useQuery(open && routeOf((change.new ?? change.old).escapedPath), 0, loadDiff);
  return html`
    <details class="change folded" onToggle=${(e) => e.target === e.currentTarget && setOpen(e.target.open)}>
      <summary>
        <${Badge} status=${change.kind} />
        <span class="entry"><${Icon} name="directory" /><code><bdi>${visible(change.path)}/</bdi></code></span>
        <span class="muted">${plural(change.folded, "change")}</span>
      </summary>
      ${open && html`<div class="inside"><${Loaded} query=${inside}>${({ changes, cut }) => html`
        ${cut && html`<${Cut} changes=${changes} />`}<${LongTable} body=${ChangeList} rows=${changes} patchRoute=${patchRoute} />`}<//></div>`}
    </details>`;
}

const Cut = ({ changes }) => html`<${Alert} tone="busy">These are the first ${count(changes.length)} changes. Enter a path to see others.<//>`;

const GitPrograms = ({ paths }) => html`
  <${Alert} tone="busy"><span>Whatever the filter shows, these changes can make git run a program, as a hook does:
    ${paths.map((p) => html` <code><bdi>${visible(p)}</bdi></code>`)}</span><//>`;

const IgnoredList = ({ rows, ...routes }) => rows.map((change) => html`
  <${change.folded ? Folder : Change} key=${(change.new ?? change.old).escapedPath} change=${change} ...${routes} />`);

// Sources shows all changes whose lines the API has sent. Those of a huge diff end early, and the other files open on a click.
function Sources({ rows, patchRoute }) {
  const shown = rows.findLastIndex((c) => c.lines) + 1;
  return html`
    ${(shown > 0 || rows.length === 0) && html`<div class="sources"><${ChangeList} rows=${rows.slice(0, shown)} patchRoute=${patchRoute} /></div>`}
    ${shown < rows.length && html`
      <h3 class="group">${plural(rows.length - shown, "more change")} <span class="muted">Click a file to see its lines.</span></h3>
      <${LongTable} body=${ChangeList} rows=${rows.slice(shown)} patchRoute=${patchRoute} />`}`;
}

// Review shows a diff like a pull request: first the lines of the sources, and then one row for each
// ignored file and each folded directory. route is that of the diff, with a query but without a path.
export function Review({ route, below, patchRoute }) {
  const routeOf = (escapedPath) => `${route}&path=${escapedPath}`;
  return html`
    <${Loaded} query=${useQuery(`${routeOf(path`${below}`)}&fold=true&lines=true`, 0, loadDiff)}>${({ changes, gitPrograms, cut }) => {
      const isSource = (c) => !c.folded && !c.ignored;
      const sources = changes.filter(isSource), others = changes.filter((c) => !isSource(c));
      return html`
        ${gitPrograms && html`<${GitPrograms} paths=${gitPrograms} />`}
        ${cut && html`<${Cut} changes=${changes} />`}
        ${others.length > 0 && html`<h3 class="group">${plural(sources.length, "change")} in the sources</h3>`}
        ${(sources.length > 0 || others.length === 0) && html`<${Sources} rows=${sources} patchRoute=${patchRoute} />`}
        ${others.length > 0 && html`
          <h3 class="group">Git data and ignored files <span class="muted">A merge or an undo includes these too.</span></h3>
          <${LongTable} body=${IgnoredList} rows=${others} routeOf=${routeOf} patchRoute=${patchRoute} />`}`;
    }}<//>`;
}
