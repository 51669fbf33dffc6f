import { useRef } from "preact/hooks";
import { bytes, count, duration, plural } from "../format.js";
import { useQuery } from "../hooks.js";
import { Throughput } from "../plot.js";
import { Badge, Card, Loaded, Meter, Page, Stat, Stats, Table, code, html } from "../ui.js";

const sum = (list, value) => list.reduce((total, item) => total + value(item), 0);

// Backlog measures progress against the largest backlog since the page was opened.
function Backlog({ label, of: { blocks, bytes: size, seconds_left, blocked }, unit, idle }) {
  const peak = useRef(0);
  peak.current = blocks && Math.max(peak.current, blocks);
  if (!blocks) return html`<${Stat} label=${label} value="Idle" note=${idle} />`;
  const note = blocked ?? `${plural(blocks, ...unit)}${seconds_left ? `, about ${duration(seconds_left * 1000)}` : ""}`;
  return html`<${Stat} label=${label} value="${bytes(size)} left" note=${note}><progress aria-label=${label} max=${peak.current} value=${peak.current - blocks} /><//>`;
}

function Capacity({ servers, copies }) {
  const disks = servers.filter((s) => s.role === "chunkserver" && s.space).map((s) => s.space);
  const used = sum(disks, (d) => d.used), free = sum(disks, (d) => d.free);
  return html`
    <${Stat} label="Chunk server disks" value="${bytes(used)} used" note="${bytes(free)} free, for ${plural(copies, "copy", "copies")}">
      <${Meter} label="Disk space" value=${used} max=${used + free} />
    <//>`;
}

function role({ groups, domain }) {
  const led = groups.filter((g) => g.leader).map((g) => g.id);
  return led.length ? `Leads ${led.length > 1 ? "groups" : "group"} ${led.join(", ")}` : domain ?? (groups.length ? "Follower" : "");
}

const serverColumns = [
  { title: "Server", cell: (s) => html`<span class="name">${s.role}-${s.id}</span>` },
  { title: "State", cell: (s) => html`<${Badge} status=${s.state} /> ${s.membership && s.membership !== "active" && html`<${Badge} status=${s.membership} />`}` },
  { title: "Address", type: "minor", cell: (s) => code(s.address) },
  { title: "Role or location", type: "minor", cell: role },
  { title: "Used", type: "number", cell: (s) => s.space && bytes(s.space.used) },
  { title: "Free", type: "number", cell: (s) => s.space && bytes(s.space.free) },
  { title: "Disk", type: "minor", cell: ({ space }) => space && html`<${Meter} label="Disk space" value=${space.used} max=${space.used + space.free} />` },
];

const problemColumns = [
  { title: "Problem", type: "wrap", cell: (p) => html`<span class="name">${p.cause}</span>` },
  { title: "Remedy", type: "wrap", cell: (p) => p.remedy.split("`").map((part, i) => (i % 2 ? code(part) : part)) },
];

const health = ({ data: c, error }) => (error ? "unknown" : c.healthy ? "healthy" : c.serving ? "degraded" : "not serving");

export function Cluster({ me }) {
  const cluster = useQuery("/cluster", 2);
  return html`
    <${Page} title="Cluster" status=${cluster.data && html`<${Badge} status=${health(cluster)} />`} actions=${html`<span class="muted">Version ${me.version}</span>`}>
      <${Loaded} query=${cluster}>${(c) => html`
        ${c.problems.length > 0 && html`<${Card} title="Needs attention"><${Table} columns=${problemColumns} rows=${c.problems} /><//>`}
        <${Stats}>
          <${Stat} label="Stored in drives" value=${(c.totals.unknownDrives ? "At least " : "") + bytes(c.totals.bytes)}
            note="${plural(c.totals.files, "file")}, ${plural(c.totals.drives, "drive")}, ${plural(c.totals.mounts, "mount")}" />
          <${Capacity} servers=${c.servers} copies=${c.copies} />
          <${Backlog} label="Repair" of=${c.repair} unit=${["missing copy", "missing copies"]} idle="No copies queued for repair" />
          <${Backlog} label="Rebalancing" of=${c.rebalance} unit=${["block"]} idle="No blocks to move" />
        <//>
        <${Throughput} samples=${c.throughput} />
        <${Card} title="Servers" actions=${html`<span class="muted">${count(c.servers.filter((s) => s.state === "up").length)} of ${count(c.servers.length)} up</span>`}>
          <${Table} columns=${serverColumns} rows=${c.servers} id=${(s) => s.role + s.id} />
        <//>`}
      <//>
    <//>`;
}
