import { useState } from "preact/hooks";
import { path, query } from "../api.js";
import { count, duration, plural } from "../format.js";
import { useQuery } from "../hooks.js";
import { Lines } from "../logs.js";
import { Alert, Badge, Card, Empty, Facts, Loaded, LongTable, Page, Time, code, html } from "../ui.js";
import { workload } from "./requests.js";

const limit = 500;
const Outcome = ({ of }) => html`<${Badge} status=${of.error ? "error" : "ok"} />`;

const columns = [
  { title: "Trace", type: "wrap", cell: (t) => html`<a class="name" href=${path`#/traces/${t.traceId}`}>${t.name}</a>` },
  { title: "Outcome", cell: (t) => html`<${Outcome} of=${t} />` },
  { title: "Duration", type: "number", cell: (t) => duration(t.durationMs) },
  { title: "Spans", type: "number minor", cell: (t) => count(t.spanCount) },
  { title: "Tokens", type: "number minor", cell: (t) => count(t.inputTokens + t.outputTokens) },
  { title: "Started", type: "minor", cell: (t) => html`<${Time} value=${t.startTime} />` },
];

export function TraceList({ kinds, name }) {
  const [failed, setFailed] = useState(false);
  const traces = useQuery(`/observability/traces${query({ resourceType: kinds, workloadId: name, limit })}`, 5);
  return html`
    <${Card} title=${traces.data?.length === limit ? `The newest ${limit} traces` : "Recent traces"}
      actions=${html`<label class="row"><input type="checkbox" onChange=${(e) => setFailed(e.target.checked)} />Only errors</label>`}>
      <${Loaded} query=${traces}>${(list) => html`
        <${LongTable} columns=${columns} rows=${list.filter((t) => t.error || !failed)} id=${(t) => t.traceId}
          empty=${html`<${Empty} title=${failed ? "No errors" : "No traces yet"}>Each request to an agent, function or model has a trace.<//>`} />`}
      <//>
    <//>`;
}

// inTreeOrder puts each span after its parent. The workload chose the IDs, so they
// may repeat or form cycles.
function inTreeOrder(spans) {
  const children = Map.groupBy(spans, (s) => s.parentSpanId);
  const ids = new Set(spans.map((s) => s.spanId));
  const depths = new Map();
  const stack = [...spans.filter((s) => !ids.has(s.parentSpanId)), ...spans].reverse().map((span) => [span, 0]);
  while (stack.length > 0) {
    const [span, depth] = stack.pop();
    if (depths.has(span)) continue;
    depths.set(span, depth);
    stack.push(...(children.get(span.spanId) ?? []).toReversed().map((child) => [child, depth + 1]));
    children.delete(span.spanId);
  }
  return [...depths];
}

function Span({ span: s, depth, total }) {
  const [open, setOpen] = useState(s.error);
  const percent = (ms) => `${(100 * ms) / (total || 1)}%`;
  return html`
    <details class="span" open=${open} onToggle=${(e) => setOpen(e.target.open)}>
      <summary>
        <span style=${{ paddingLeft: `${Math.min(depth, 12) * 16}px` }}>${s.name}</span>
        <span class="track"><i class=${s.error ? "bad" : ""} style=${{ marginLeft: percent(s.offsetMs), width: percent(s.durationMs) }} /></span>
        <span class="number">${duration(s.durationMs)}</span>
      </summary>
      ${open && html`
        ${s.error && html`<${Alert}>${s.message || "Failed"}<//>`}
        <${Facts} of=${{
          Workload: workload(s), ...Object.fromEntries(Object.entries(s.attributes ?? {}).map(([name, value]) => [name, code(value)])),
          Events: s.events?.map((e) => html`<div>${e.name} ${code(JSON.stringify(e.attributes))}</div>`),
        }} />`}
    </details>`;
}

function Trace({ id }) {
  const trace = useQuery(path`/observability/traces/${id}`, 10);
  const t = trace.data;
  return html`
    <${Page} title=${t?.name ?? "Trace"} parent=${{ title: "Traces", href: "#/traces" }} status=${t && html`<${Outcome} of=${t} />`}
      about=${t && html`<${Time} value=${t.startTime} /> · ${duration(t.durationMs)} · ${plural(t.inputTokens + t.outputTokens, "token")} · ${code(id)}`}>
      <${Loaded} query=${trace}>${({ spans = [], logs, truncated }) => html`
        ${truncated && html`<${Alert} tone="busy">This trace has more spans than are shown.<//>`}
        <${Card} title="Spans">${inTreeOrder(spans).map(([span, depth]) => html`<${Span} key=${span.spanId} span=${span} depth=${depth} total=${t.durationMs} />`)}<//>
        ${logs && html`<${Card} title="Logs"><${Lines} of=${logs} /><//>`}`}
      <//>
    <//>`;
}

export const Traces = ({ name }) => name
  ? html`<${Trace} id=${name} />`
  : html`<${Page} title="Traces" about="The steps of each request, from the gateway and from OpenTelemetry."><${TraceList} /><//>`;
