// The differences between two versions of a drive.

import { useState } from "preact/hooks";
import { path, query } from "../api.js";
import { refresh, useDebounced, useQuery } from "../hooks.js";
import { Card, Empty, Loaded, Search, html } from "../ui.js";
import { Review } from "./diff.js";
import { merge, patternsOf } from "./merge.js";

function Comparison({ drive, params, parent, snapshots, relatives }) {
  const [text, setText] = useState("");
  const [patterns, setPatterns] = useState("");
  const [gitignore, setGitignore] = useState(false);
  const below = useDebounced(text);
  const excluded = patternsOf(useDebounced(patterns)).map((pattern) => path`&exclude=${pattern}`).join("");
  const sides = { from: params.get("from") ?? (parent ? "" : snapshots[0] ?? relatives[0]), to: params.get("to") ?? drive };
  const route = path`/drives/${sides.to}/diff?from=${sides.from}&gitignore=${gitignore}` + excluded;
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
      ${parent && !sides.from && sides.to === drive && !text && html`<button class="primary" onClick=${() => merge(drive, parent, "merge", { exclude: patterns, gitignore })}>Merge</button>`}`}>
      <div class="row padded">
        <label class="row side">Leave out
          <textarea name="exclude" rows="2" cols="28" placeholder="One pattern on each line" value=${patterns} onInput=${(e) => setPatterns(e.target.value)} />
        </label>
        <label class="row"><input type="checkbox" name="gitignore" checked=${gitignore} onChange=${(e) => setGitignore(e.target.checked)} /> and what .gitignore files match</label>
      </div>
      <${Review} route=${route} below=${below} patchRoute=${path`/drives/${sides.to}/patch?from=${sides.from}`} />
    <//>`;
}

export const Changes = ({ drive, params }) => html`
  <${Loaded} query=${useQuery(path`/drives/${drive}/family`)}>${(family) => {
    const snapshots = family.snapshots.map((s) => `${drive}@${s.name}`).reverse();
    const relatives = [...family.ancestors, ...family.forks].filter((r) => !r.deleted).map((r) => r.name);
    const parent = !family.ancestors[0]?.deleted && family.ancestors[0]?.name;
    return snapshots.length + relatives.length > 0
      ? html`<${Comparison} ...${{ drive, params, parent, snapshots, relatives }} />`
      : html`<${Card}><${Empty} title="Nothing to compare with">Take a snapshot or make a fork under Snapshots.<//><//>`;
  }}<//>`;
