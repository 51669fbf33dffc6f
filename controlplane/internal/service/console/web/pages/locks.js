// The locked files of a drive, with their holders and waiters.

import { path } from "../api.js";
import { visible } from "../format.js";
import { useQuery } from "../hooks.js";
import { Alert, Card, Empty, Loaded, LongTable, html } from "../ui.js";

function describe({ type, exclusive, start = 0, length }) {
  const range = length ? ` ${start}–${start + length - 1}` : start ? ` ${start}–end` : "";
  return { database: "has the database open", turn: "exclusive lease for transactions", program: "runs the file" }[type] ?? `${type} ${exclusive ? "exclusive" : "shared"}${range}`;
}

const users = (list) => list.length === 0 ? "–" : list.map((user) => html`
  <div><code><bdi>${visible(user.mount)}</bdi></code> <span class="muted">${describe(user)}${user.pid && `, process ${user.pid}`}</span></div>`);

const columns = [
  { title: "Path", type: "wrap", cell: (f) => html`<code><bdi>${visible(f.path)}</bdi></code>${f.deleted && html` <span class="muted">deleted</span>`}` },
  { title: "Held by", type: "wrap", cell: (f) => users(f.holders) },
  { title: "Waiting", type: "wrap", cell: (f) => users(f.waiters) },
];

export const Locks = ({ drive }) => html`
  <${Card} title="File locks">
    <${Loaded} query=${useQuery(path`/drives/${drive}/locks`, 3)}>${({ files, truncated, unchecked }) => html`
      ${unchecked && html`<${Alert} tone="busy">Locks of these mounts may be missing or out of date, because they did not answer, are too old to be asked, or have too many: ${unchecked.map(visible).join(", ")}<//>`}
      ${truncated && html`<${Alert} tone="busy">There are more locks than are listed.<//>`}
      <${LongTable} columns=${columns} rows=${files} empty=${html`<${Empty} title="No file is locked" />`} />
      ${files.some((f) => f.holders.some((user) => user.type === "database" && user.exclusive)) && html`
        <p class="padded muted">Only one mount at a time can open an LMDB database. The same holds for SQLite WAL on a read-only, strict or older mount. Close the database there.</p>`}`}
    <//>
  <//>`;
