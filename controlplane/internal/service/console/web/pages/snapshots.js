// The snapshots and forks of a drive.

import { api, path, query } from "../api.js";
import { DeleteButton, ask, nameField } from "../dialog.js";
import { bytes, plural } from "../format.js";
import { useQuery } from "../hooks.js";
import { link } from "../resource.js";
import { Card, Empty, Icon, Loaded, LongTable, Stat, Stats, Time, html } from "../ui.js";
import { merge, summary } from "./merge.js";

const post = (route, body) => api(route, { method: "POST", body });
const interval = (every) => every.replace(/(?<=m)0s$/, "").replace(/(?<=h)0m$/, "");

const takeSnapshot = (drive) => ask({
  title: "New snapshot", button: "Create", fields: [{ ...nameField, hint: "Letters, digits, hyphens, underscores and dots" }],
  submit: ({ name }) => post(path`/drives/${drive}/snapshots`, { name: name.trim() }),
});

const fork = (drive, snapshotId) => ask({
  title: `Fork ${drive}${snapshotId ? `@${snapshotId}` : ""}`, button: "Fork", fields: [nameField],
  text: "The new drive has the same files, quota and permissions.",
  submit: ({ name }) => post(path`/drives/${drive}/fork`, { targetName: name.trim(), snapshotId }),
});

const rollBack = (drive, snapshot) => ask({
  title: `Roll ${drive} back to ${snapshot}?`, button: "Roll back", danger: true, show: summary,
  text: "Later changes are lost, unless another snapshot has them. All snapshots and forks stay.",
  submit: () => post(path`/drives/${drive}/snapshots/${snapshot}/restore`),
});

const setSchedule = (drive, schedule) => ask({
  title: "Scheduled snapshots", button: "Save",
  fields: [
    { name: "every", label: "Interval", value: schedule.keep ? interval(schedule.every) : "", hint: "Such as 10m or 24h. Leave empty for none" },
    { name: "keep", label: "Snapshots to keep", type: "number", min: 1, required: true, value: schedule.keep || 24 },
  ],
  submit: ({ every, keep }) => api(path`/drives/${drive}/snapshot-schedule`, {
    method: "PUT", body: /^0?$/.test(every.trim()) ? { every: "0" } : { every: every.trim(), keep: Number(keep) },
  }),
});

const action = (text, subject, onClick) => html`<button aria-label="${text}: ${subject}" onClick=${onClick}>${text}</button>`;
const showChanges = (drive, from) => () => (location.hash = path`#/drives/${drive}/changes` + query({ from }));
const forkActions = (drive, parent) => [
  action("Changes", drive, showChanges(drive)),
  action("Update", drive, () => merge(drive, parent, "update")),
  action("Merge", drive, () => merge(drive, parent)),
];
const at = ({ snapshot }) => snapshot && `At snapshot ${snapshot}`;

// familyRows returns the rows of the table, newest first.
const familyRows = (drive, { snapshots, forks, ancestors }) => [
  ...ancestors.map((a, i) => ({
    time: a.forkedAt, icon: "drives", note: at(a),
    title: html`${i ? `${ancestors[i - 1].name} was forked` : "Forked"} from ${a.deleted ? `${a.name} (deleted)` : link("drives", a.name)}`,
    actions: i === 0 && !a.deleted && forkActions(drive, a.name),
  })),
  ...forks.map((f) => ({ time: f.forkedAt, icon: "fork", title: html`Fork ${link("drives", f.name)}`, note: at(f), actions: forkActions(f.name, drive) })),
  ...snapshots.map((s) => ({
    time: s.createdAt, icon: "snapshot", title: html`Snapshot <span class="name">${s.name}</span>`,
    note: `${bytes(s.bytes)} in ${plural(s.files, "file")}${s.scheduled ? ", scheduled" : ""}`,
    actions: [
      action("Changes since", s.name, showChanges(drive, `${drive}@${s.name}`)),
      action("Fork", s.name, () => fork(drive, s.name)),
      action("Roll back", s.name, () => rollBack(drive, s.name)),
      html`<${DeleteButton} kind="snapshot" name=${s.name} route=${path`/drives/${drive}/snapshots/${s.name}`} text="Its forks stay. This cannot be undone." />`,
    ],
  })),
].sort((a, b) => b.time.localeCompare(a.time));

const columns = [
  { title: "Event", type: "wrap", cell: (e) => html`<span class="entry"><${Icon} name=${e.icon} /><span>${e.title}</span></span>` },
  { title: "Details", type: "wrap minor muted", cell: (e) => e.note },
  { title: "Time", type: "minor", cell: (e) => html`<${Time} value=${e.time} />` },
  { title: "", type: "action several", cell: (e) => e.actions },
];

export function Snapshots({ drive }) {
  const route = path`/drives/${drive}/family`;
  const usage = useQuery(`${route}?usage=true`); // too slow to poll on a large drive
  const size = (field) => (usage.data ? bytes(usage.data[field]) : usage.error ? "Unknown" : "…");
  return html`
    <${Loaded} query=${useQuery(route, 4)}>${({ schedule, ...family }) => html`
      <${Stats}>
        <${Stat} label="Own data" value=${size("ownBytes")} note="Used only by this drive" />
        <${Stat} label="Shared data" value=${size("sharedBytes")} note="With snapshots or other drives" />
        <${Stat} label="Schedule" value=${schedule.keep ? `Every ${interval(schedule.every)}` : "Off"} note=${schedule.keep > 0 && `Keeps ${plural(schedule.keep, "snapshot")}`} />
      <//>
      <${Card} title="Snapshots and forks" actions=${html`
        <button onClick=${() => setSchedule(drive, schedule)}>Set schedule</button>
        <button onClick=${() => fork(drive)}>New fork</button>
        <button class="primary" onClick=${() => takeSnapshot(drive)}>New snapshot</button>`}>
        <${LongTable} columns=${columns} rows=${familyRows(drive, family)} empty=${html`<${Empty} title="No snapshots or forks yet" />`} />
      <//>`}
    <//>`;
}
