// Merging a fork into its parent, and the reverse, which is an update.

import { useState } from "preact/hooks";
import { api, path } from "../api.js";
import { ask } from "../dialog.js";
import { count, plural, visible } from "../format.js";
import { useQuery } from "../hooks.js";
import { Alert, Card, Loaded, LongTable, html } from "../ui.js";
import { ChangeList, loadDiff } from "./diff.js";

const name = (text) => html`<code><bdi>${visible(text)}</bdi></code>`;

export function summary(r) {
  const marked = r.conflicts?.filter((c) => c.resolution === "markers") ?? [];
  return html`
    ${!r.applied && html`<p>This is a preview. Nothing was changed.</p>`}
    <p>In ${r.target}: ${count(r.added)} added, ${count(r.modified)} modified, ${count(r.removed)} removed${r.leftOut > 0 && `, ${count(r.leftOut)} left out`}.</p>
    ${r.uncheckedMounts > 0 && html`<${Alert} tone="busy">${plural(r.uncheckedMounts, "older mount")} could not say whether the changed files were in use.<//>`}
    ${r.warning && html`<${Alert} tone="busy">${visible(r.warning)}<//>`}
    ${r.keptCaches?.map((cache) => html`<p>Both sides changed the cache ${name(cache)}; ${r.target} keeps its version.</p>`)}
    ${r.skipped?.map((path) => html`<p>The change of ${name(path)}, a lock file, log or cache, is skipped.</p>`)}
    ${marked.map((c) => html`<p>${r.applied ? "Resolve the" : "There would be"} conflict markers in ${name(c.path)}.</p>`)}
    ${r.keptRefs?.map((k) => html`<p>Both changed ${name(k.ref)} in ${name(k.repository)}. The other version is kept as ${name(k.as)}.</p>`)}`;
}

// After a rename, a path of a conflict may be neither in the base nor on this side.
const loadSide = (route, options) => loadDiff(route, options).catch((error) => {
  if (error.status === 404 && error.message.includes("neither version")) return { changes: [] };
  throw error;
});

// Side shows what the fork or its parent has changed at a path since their common base.
const Side = ({ fork, side, drive, below }) => html`
  <${Card} title="Changed in ${drive}">
    <${Loaded} query=${useQuery(path`/drives/${fork}/diff?side=${side}&path=${below}`, 0, loadSide)}>${({ changes }) => changes.length === 0
      ? html`<p class="padded muted">The change is not at this path, but in a file that belongs to it or under another name.</p>`
      : html`<${LongTable} body=${ChangeList} rows=${changes} expanded=${changes.length === 1} patchRoute=${path`/drives/${fork}/patch?side=${side}`} />`}
    <//>
  <//>`;

function Conflict({ conflict: c, first, fork, ours, theirs, sides, choices }) {
  const [open, setOpen] = useState(first);
  const choose = ({ target }) => (target.value ? choices.set(c.path, target.value) : choices.delete(c.path));
  return html`
    <div class="conflict">
      <div class="row">
        <span>${name(c.path)} <span class="muted">${c.ours} in ${ours}, ${c.theirs} in ${theirs}${c.reason && `: ${visible(c.reason)}`}</span></span>
        <select aria-label="Side for ${visible(c.path)}" onChange=${choose}>
          ${Object.entries({ "As chosen above": "", ...sides }).map(([text, side]) => html`<option value=${side} defaultSelected=${side === choices.get(c.path)}>${text}</option>`)}
        </select>
      </div>
      <details open=${open} onToggle=${(e) => setOpen(e.target.open)}>
        <summary class="muted">Both sides</summary>
        ${open && html`<div class="sides">${[ours, theirs].map((drive) => html`
          <${Side} fork=${fork} side=${drive === fork ? "fork" : "parent"} drive=${drive} below=${c.path} />`)}</div>`}
      </details>
    </div>`;
}

const Conflicts = ({ rows, ...props }) => rows.map((c, i) => html`<${Conflict} key=${c.path} conflict=${c} first=${i === 0} ...${props} />`);

export const patternsOf = (text) => text.split(/\r?\n/).filter((line) => line.trim());

// strategy returns the field for git's -X, and the option for each of its choices.
export function strategy(oursWins, theirsWins) {
  const options = { "Treat the file as a conflict": undefined, [oursWins]: "ours", [theirsWins]: "theirs" };
  const field = { name: "lines", label: "If both have changed the same lines", options: Object.keys(options), hint: "All other edits of the file are merged" };
  return { field, options };
}

// advice is the end of the message for conflicts. It suggests a side for lines first, if that can decide one of them.
export function advice(conflicts, mergesLines, whole) {
  const ofContents = (c) => !c.resolution && !c.reason && ![c.ours, c.theirs].includes("removed") && (c.ours !== "renamed" || c.theirs !== "renamed");
  return mergesLines && conflicts.some(ofContents) ? `Choose whose lines win, or choose ${whole}.` : `Choose ${whole}.`;
}

// merge asks for a "merge" or an "update". Ours is the drive that is changed. filter fills in the exclusions.
export function merge(fork, parent, verb = "merge", filter = {}) {
  const update = verb === "update";
  const [ours, theirs] = update ? [fork, parent] : [parent, fork];
  const sides = { [`Keep the version of ${ours}`]: "ours", [`Take the version of ${theirs}`]: "theirs" };
  const lineSides = strategy(`Keep the lines of ${ours}`, `Take the lines of ${theirs}`);
  const check = (name, label) => ({ name, label, type: "checkbox" });
  const choices = new Map(); // the side for each path
  const chosen = (side) => [...choices.keys()].filter((p) => choices.get(p) === side);
  let details; // outlasts other errors, so that a choice can still be changed
  ask({
    title: update ? `Update ${fork} from ${parent}?` : `Merge ${fork} into ${parent}?`, button: update ? "Update" : "Merge", show: summary,
    fields: [
      { name: "side", label: "If both have changed a path", options: ["Merge nothing", ...Object.keys(sides)] },
      lineSides.field,
    ],
    options: [
      update ? check("markers", "Write both versions of conflicting lines into the fork") : { name: "path", label: "Only this file or directory" },
      { name: "exclude", label: "Leave out", rows: 2, value: filter.exclude, hint: "One pattern on each line, as in .gitignore" },
      { ...check("gitignore", `Leave out what the .gitignore files of ${theirs} match`), defaultChecked: filter.gitignore },
      check("excludeGitPrograms", "Leave out hooks and other changes that can make git run a program"),
      check("wholeFiles", "Do not merge by lines"),
      check("force", "Also replace files that are in use"),
      check("dryRun", "Only preview the result"),
    ],
    submit: ({ side, lines, path: only, exclude, ...checked }) => api(path`/drives/${fork}/${verb}`, {
      method: "POST",
      body: {
        strategyOption: lineSides.options[lines], prefer: sides[side], ours: chosen("ours"), theirs: chosen("theirs"), path: only, exclude: patternsOf(exclude),
        ...Object.fromEntries(Object.keys(checked).map((option) => [option, true])),
      },
    }).catch((error) => {
      const { conflicts, conflictCount } = error.body ?? {};
      if (conflicts) {
        const more = conflictCount > conflicts.length ? ` These are the first ${count(conflicts.length)}.` : "";
        error.message = `Nothing was merged, because of ${plural(conflictCount, "conflict")}. ${advice(conflicts, !lineSides.options[lines] && !checked.wholeFiles && !checked.markers, "a side for each")}${more}`;
        details = html`<${LongTable} body=${Conflicts} rows=${conflicts} ...${{ fork, ours, theirs, sides, choices }} />`;
      }
      throw Object.assign(error, { details });
    }),
  });
}
