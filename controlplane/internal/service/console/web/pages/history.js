// The history of a drive: who changed what, and undo, restore and redo.

import { api, path, query } from "../api.js";
import { ask, useSubmit } from "../dialog.js";
import { count, plural, visible } from "../format.js";
import { refresh, useCursors, useQuery } from "../hooks.js";
import { Alert, Card, Empty, Loaded, LongTable, Time, html } from "../ui.js";
import { Review } from "./diff.js";
import { groupByPath, loadLog } from "./loggroups.js";
import { advice, patternsOf, strategy, summary } from "./merge.js";

const name = (text) => html`<code><bdi>${visible(text)}</bdi></code>`;
const hrefOf = (drive, filter) => path`#/drives/${drive}/log` + query(filter);
const length = (keep) => keep.replace(/^(\d+)h0m0s$/, (_, hours) => (hours % 24 ? `${hours}h` : `${hours / 24}d`));

const setRetention = (drive, { keep, start, maxBytes }) => ask({
  title: "History of changes", button: "Save",
  fields: [
    { name: "keep", label: "Keep for", required: true, value: start ? length(keep) : "7d", hint: "Such as 24h or 7d. Older entries are deleted; 0 deletes all" },
    { name: "limit", label: "Limit in MiB", type: "number", min: 0, hint: `The oldest entries are cut beyond it; 0 for none${maxBytes ? `. Now ${count(Math.ceil(maxBytes / 2 ** 20))}` : ""}` },
  ],
  submit: ({ keep, limit }) => api(path`/drives/${drive}/retention`, { method: "PUT", body: { keep: keep.trim(), maxBytes: limit ? Math.round(limit * 2 ** 20) : undefined } }),
});

const Conflicts = ({ conflicts, conflictCount, verb }) => html`
  <${Alert} tone="busy">${plural(conflictCount, "conflict")} with the work of others. The numbers leave them out.<//>
  <${LongTable} rows=${conflicts} columns=${[
    { title: "Path", type: "wrap", cell: (c) => name(c.path) }, { title: "By others", cell: (c) => c.ours }, { title: `By the ${verb}`, cell: (c) => c.theirs },
  ]} />`;

const lineSides = strategy("Keep the lines of others", "Go back in those lines");

// Revert is the button for an "undo", a "restore" or a "redo". It asks only when it has the result of a dry run.
function Revert({ drive, verb, label, title, request, danger }) {
  const call = (options) => api(path`/drives/${drive}/${verb}`, { method: "POST", body: { ...request, ...options } });
  const mayConflict = verb !== "restore";
  const { busy, error, onSubmit } = useSubmit(async () => {
    const preview = await call({ dryRun: true, prefer: mayConflict ? "ours" : undefined });
    const sides = { [`${label} nothing`]: undefined, "Keep the work of others": "ours", [`${label} regardless`]: "theirs" };
    ask({
      title: title(preview), button: label, danger: true, show: summary,
      preview: html`${summary(preview)}${preview.conflictCount > 0 && html`<${Conflicts} verb=${verb} ...${preview} />`}`,
      fields: [
        ...(mayConflict ? [lineSides.field, { name: "side", label: "If others have changed the same path", options: Object.keys(sides) }] : []),
        { name: "exclude", label: "Leave out", rows: 2, hint: "One pattern on each line, as in .gitignore. The preview includes these paths" },
        { name: "gitignore", label: "Leave out what .gitignore files match", type: "checkbox" },
        { name: "force", label: "Also replace files that are in use", type: "checkbox" },
      ],
      submit: ({ lines, side, exclude, gitignore, force }) => call({
        strategyOption: lineSides.options[lines], prefer: sides[side], exclude: patternsOf(exclude), gitignore: Boolean(gitignore), force: Boolean(force),
      }).catch((error) => {
        const { conflicts, conflictCount } = error.body ?? {};
        if (conflicts) error.message = `Nothing was ${verb}ne, because of ${plural(conflictCount, "conflict")}. ${advice(conflicts, !lineSides.options[lines], "a side")}`;
        throw error;
      }),
    });
  });
  return html`<form class="row" onSubmit=${onSubmit}>${error && html`<${Alert}>${error.message}<//>`}<button class=${danger && "danger"} aria-busy=${busy}>${label}</button></form>`;
}

const AuthorDiff = ({ drive, filter: { by, since, until, path: below } }) => html`
  <${Card} title="Changes of ${visible(by)}${below && ` in ${visible(below)}`}" actions=${html`
    <${Revert} drive=${drive} verb="undo" label="Undo" danger title=${() => `Undo the changes of ${visible(by)}?`} request=${{ by, since, until: until || undefined, path: below }} />`}>
    <${Review} route=${path`/drives/${drive}/diff` + query({ by, since, until })} below=${below} patchRoute=${path`/drives/${drive}/patch` + query({ by, since, until, below })} />
  <//>`;

const Restore = ({ drive, entry }) => entry.id && entry.op !== "REMOVE" && html`
  <${Revert} key=${entry.id} drive=${drive} verb="restore" label="Restore" title=${() => `Restore ${visible(entry.path)} as it was after ${entry.id}?`} request=${{ path: entry.path, at: entry.id }} />`;

function Log({ drive, filter, retention }) {
  const cursors = useCursors(query(filter));
  const author = (by, label = by) => html`<a href=${hrefOf(drive, { ...filter, by })}><bdi>${visible(label)}</bdi></a>`;
  const columns = [
    { title: "Author", type: "wrap", cell: (e) => html`${author(e.author)}${e.via && html` (${author(e.via)})`}` },
    { title: "Actor", type: "minor", cell: (e) => e.actor && author(e.actor, e.actor.slice(e.author.length + 1)) },
    { title: "Change", cell: (e) => e.op },
    { title: "Path", type: "wrap", cell: (e) => html`${e.oldPath && html`${name(e.oldPath)} → `}${name(e.path)}` },
    { title: "Time", type: "minor", cell: (e) => html`<${Time} value=${e.time} />` },
    { title: "ID", type: "minor", cell: (e) => e.id && html`<a href=${hrefOf(drive, { ...filter, since: e.id })} title="Show the changes from this one on">${e.id}</a>` },
    { title: "Version", type: "minor", cell: (e) => html`<${Restore} drive=${drive} entry=${e} />` },
  ];
  const groupColumns = [
    { title: "Path", type: "wrap", cell: (g) => html`<a href=${hrefOf(drive, { ...filter, path: g.path, group: g.hasChildren ? "path" : "" })}>${name(g.path + (g.hasChildren ? "/" : ""))}</a>` },
    { title: "Changes", type: "number", cell: (g) => count(g.changes) },
    { title: "Authors", type: "wrap", cell: (g) => html`<span class="row">${[...g.authors].map((by) => author(by))}</span>` },
    { title: "Latest", type: "minor", cell: (g) => html`<${Time} value=${g.time} />` },
  ];
  const { group, ...selection } = filter;
  const log = useQuery(path`/drives/${drive}/log` + query({ ...selection, limit: group ? 1000 : 50, cursor: cursors.cursor }), 0, group ? loadLog : api);
  const { onSubmit } = useSubmit(({ by, since, until, path: below, group }) => {
    location.hash = hrefOf(drive, { by, since: since.trim(), until: until.trim(), path: below, group: group ? "path" : "" });
    refresh();
  });
  return html`
    <${Card} title="Kept for ${length(retention.keep)}" actions=${html`
      <form class="row" key=${query(filter)} onSubmit=${onSubmit}>
        <input name="by" size="13" aria-label="Author" placeholder="Author" defaultValue=${filter.by} />
        <input name="since" size="13" aria-label="Since" placeholder="Since, such as 1h" defaultValue=${filter.since} />
        <input name="until" size="13" aria-label="Until" placeholder="Until, such as c42" defaultValue=${filter.until} />
        <input name="path" size="13" aria-label="Path" placeholder="Path, such as /src" defaultValue=${filter.path} />
        <label class="row"><input type="checkbox" name="group" defaultChecked=${Boolean(group)} onChange=${(e) => e.target.form.requestSubmit()} /> Group by path</label>
        <button>Show</button>
      </form>
      <${Revert} drive=${drive} verb="redo" label="Redo" title=${(preview) => `Take back ${visible(preview.redone)}?`} />
      <button onClick=${() => setRetention(drive, retention)}>Set length</button>`}>
      ${retention.shortenedAt && html`<${Alert} tone="busy"><span>The history was shortened <${Time} value=${retention.shortenedAt} />, because ${retention.maxBytes && "it exceeded its limit or "}a disk was nearly full.</span><//>`}
      <${Loaded} query=${log}>${({ entries, nextCursor }) => html`
        ${group && (nextCursor || cursors.page > 0) && html`<${Alert} tone="busy">This page groups ${plural(entries.length, "change")}. The log has more.<//>`}
        <${LongTable} columns=${group ? groupColumns : columns} rows=${group ? groupByPath(entries) : entries} empty=${html`<${Empty} title=${nextCursor ? "No changes on this page" : "No changes"} />`} />
        ${(nextCursor || cursors.page > 0) && html`
          <footer class="pager">
            <button disabled=${cursors.page === 0} onClick=${cursors.back}>Newer</button>
            <button disabled=${!nextCursor} onClick=${() => cursors.forward(nextCursor)}>Older</button>
          </footer>`}`}
      <//>
    <//>`;
}

export function History({ drive, params }) {
  const filter = Object.fromEntries(["by", "since", "until", "path", "group"].map((name) => [name, params.get(name) ?? ""]));
  return html`
    <${Loaded} query=${useQuery(path`/drives/${drive}/retention`)}>${(retention) => retention.start
      ? html`${filter.by && html`<${AuthorDiff} key=${query(filter)} drive=${drive} filter=${filter} />`}<${Log} ...${{ drive, filter, retention }} />`
      : html`<${Card}><${Empty} title="This drive keeps no history"><button class="primary" onClick=${() => setRetention(drive, retention)}>Turn on</button><//><//>`}
    <//>`;
}
