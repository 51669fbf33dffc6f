// Request counts, latency and tokens.

import { useState } from "preact/hooks";
import { api, query } from "../api.js";
import { count, duration } from "../format.js";
import { useQuery } from "../hooks.js";
import { Plot } from "../plot.js";
import { link } from "../resource.js";
import { Card, Empty, Loaded, LongTable, Page, Stat, Stats, html } from "../ui.js";

const periods = { "Last hour": 1, "Last 24 hours": 24, "Last 7 days": 168 };

// useMetrics returns the query, and the control that selects its period.
function useMetrics(filter) {
  const [hours, setHours] = useState(1);
  const start = () => new Date(Date.now() - hours * 3_600_000 + 60_000).toISOString();
  const metrics = useQuery(JSON.stringify([filter, hours]), 5 * hours, (_, options) => api(`/observability/metrics${query({ ...filter, start: start() })}`, options));
  return [metrics, html`
    <select aria-label="Period" value=${hours} onChange=${(e) => setHours(Number(e.target.value))}>
      ${Object.entries(periods).map(([title, value]) => html`<option value=${value}>${title}</option>`)}
    </select>`];
}

const sum = (workloads, field) => workloads.reduce((total, w) => total + w[field], 0);
const series = [{ label: "Requests", color: "accent" }, { label: "Errors", color: "bad" }];

function Rates({ metrics: { start, end, stepSeconds, workloads }, period }) {
  const first = Date.parse(start) / 1000;
  const times = Array.from({ length: Math.floor((Date.parse(end) / 1000 - first) / stepSeconds) + 1 }, (_, i) => first + i * stepSeconds);
  const values = (field) => {
    const totals = times.map(() => 0);
    for (const point of workloads.flatMap((w) => w.series)) totals[Math.round((Date.parse(point.time) / 1000 - first) / stepSeconds)] += point[field];
    return totals;
  };
  return html`
    <${Card} title="Requests per ${stepSeconds === 60 ? "minute" : duration(stepSeconds * 1000)}" actions=${period}>
      <${Plot} title="Requests and errors over time" series=${series} data=${[times, values("requests"), values("errors")]} range=${[first, times.at(-1)]} format=${count} floor=${4} />
    <//>`;
}

const Totals = ({ of, children }) => html`
  <${Stats}>
    <${Stat} label="Requests" value=${count(sum(of, "requests"))} note="${count(sum(of, "errors"))} failed" />
    ${children}
  <//>`;

const Tokens = ({ of }) =>
  html`<${Stat} label="Tokens" value=${count(sum(of, "totalTokens"))} note="${count(sum(of, "inputTokens"))} input, ${count(sum(of, "outputTokens"))} output" />`;

const Latency = ({ label, of }) =>
  html`<${Stat} label=${label} value=${of?.p50 ? duration(of.p50) : "–"} note=${of?.p50 ? `p90 ${duration(of.p90)}, p99 ${duration(of.p99)}` : ""} />`;

export function Requests({ kinds, name }) {
  const [metrics, period] = useMetrics({ resourceType: kinds, workloadId: name });
  return html`
    <${Loaded} query=${metrics}>${(data) => html`
      <${Totals} of=${data.workloads}>
        <${Latency} label="Median latency" of=${data.workloads[0]?.latencyMs} />
        <${Latency} label="Median first byte" of=${data.workloads[0]?.firstByteMs} />
        <${Tokens} of=${data.workloads} />
      <//>
      <${Rates} metrics=${data} period=${period} />`}
    <//>`;
}

export const workload = ({ resourceType: kinds, workloadId: name }) =>
  html`${kinds === "external" ? name : link(kinds, name)} <span class="muted">${kinds.replace(/(?<=x)es$|s$/, "")}</span>`;

const latencyColumn = (name, type) => ({ title: name, type, cell: (w) => w.requests > 0 && duration(w.latencyMs[name]) });

const columns = [
  { title: "Workload", cell: workload },
  { title: "Requests", type: "number", cell: (w) => count(w.requests) },
  { title: "Failed", type: "number", cell: (w) => count(w.errors) },
  latencyColumn("p50", "number"), latencyColumn("p90", "number minor"), latencyColumn("p99", "number minor"),
  { title: "Tokens", type: "number minor", cell: (w) => count(w.totalTokens) },
];

export function Metrics() {
  const [metrics, period] = useMetrics({});
  return html`
    <${Page} title="Metrics" about="Requests through the gateway.">
      <${Loaded} query=${metrics}>${(data) => html`
        <${Totals} of=${data.workloads}><${Tokens} of=${data.workloads.filter((w) => w.resourceType === "models")} /><//>
        <${Rates} metrics=${data} period=${period} />
        <${Card} title="Workloads">
          <${LongTable} columns=${columns} rows=${data.workloads.toSorted((a, b) => b.requests - a.requests)} id=${(w) => `${w.resourceType}/${w.workloadId}`}
            empty=${html`<${Empty} title="No requests in this period" />`} />
        <//>`}
      <//>
    <//>`;
}
