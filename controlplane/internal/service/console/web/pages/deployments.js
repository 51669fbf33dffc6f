// Agents and functions.

import { api, path } from "../api.js";
import { ask } from "../dialog.js";
import { mebibytes } from "../format.js";
import { useQuery } from "../hooks.js";
import { Logs } from "../logs.js";
import { HTTPPlayground, MCPPlayground } from "../playground.js";
import { Detail, Details, Events, PagedList, column, links, storageFacts } from "../resource.js";
import { Badge, Card, Empty, Loaded, Page, Table, Time, chips, code, html } from "../ui.js";
import { Requests } from "./requests.js";
import { TraceList } from "./traces.js";

const update = (route, spec) => api(route, { method: "PUT", body: { spec } });

function Revisions({ route }) {
  const activate = (r) => ask({
    title: `Send all traffic to ${r.id}?`, button: "Activate", text: "The switch happens once the revision listens. A canary ends.",
    submit: () => update(route, { revision: { active: r.id } }),
  });
  const canary = (r) => ask({
    title: `Make ${r.id} the canary`, button: "Save",
    fields: [{ name: "percent", label: "Percentage of requests", type: "number", min: 1, max: 99, required: true, value: r.trafficPercent || 10 }],
    submit: ({ percent }) => update(route, { revision: { canary: r.id, canaryPercent: Number(percent) } }),
  });
  return html`
    <${Card} title="Revisions">
      <${Loaded} query=${useQuery(`${route}/revisions`, 3)}>${(revisions) => html`
        <${Table} rows=${revisions} id=${(r) => r.id} empty=${html`<${Empty} title="Nothing has been built yet" />`} columns=${[
          { title: "Revision", cell: (r) => code(r.id) },
          { title: "Role", cell: (r) => html`<${Badge} status=${r.active ? "active" : r.canary ? "canary" : "inactive"} />` },
          { title: "Traffic", type: "number", cell: (r) => `${r.trafficPercent}%` },
          { title: "Created", type: "minor", cell: (r) => html`<${Time} value=${r.createdAt} /> by ${r.createdBy}` },
          {
            type: "action",
            cell: (r) => html`
              ${!r.active && html`<button onClick=${() => canary(r)}>Canary</button>`}
              ${r.trafficPercent < 100 && html`<button onClick=${() => activate(r)}>Activate</button>`}`,
          },
        ]} />`}
      <//>
    <//>`;
}

const Overview = ({ of: d, of: { spec, spec: { runtime } } }) => html`
  <${Details} of=${d} facts=${{
    URL: code(d.metadata.url), Access: spec.public ? "Public" : "Private", Image: code(runtime.image), Memory: runtime.memory && mebibytes(runtime.memory),
    Instances: `${runtime.minScale} to ${spec.volumes?.some((v) => v.type !== "ephemeral") ? 1 : runtime.maxScale || 10}`, Variables: chips(runtime.envs?.map((e) => e.name)),
    Triggers: chips(spec.triggers?.map((t) => `${t.type} ${t.configuration?.path ?? t.configuration?.schedule ?? ""}`)), ...storageFacts(spec),
    Policies: links("policies", spec.policies),
  }} />
  <${Events} of=${d} />`;

function Toggle({ route, of: { metadata, spec: { enabled } } }) {
  const button = enabled ? "Deactivate" : "Activate";
  const text = enabled && "Its instances stop, and requests to it fail until it is activated.";
  return html`<button onClick=${() => ask({ title: `${button} ${metadata.name}?`, button, text, submit: () => update(route, { enabled: !enabled }) })}>${button}</button>`;
}

const descriptions = {
  agents: { kind: "agent", title: "Agents", about: "HTTP servers that scale with their requests.", example: "counter-agent" },
  functions: { kind: "function", title: "Functions", about: "MCP servers that scale with their requests.", example: "mcp-function" },
};

export function Deployments({ kinds, name, tab }) {
  const { kind, title, about, example } = descriptions[kinds];
  const route = path`/${kinds}/${name}`;
  if (name) {
    return html`
      <${Detail} kind=${kind} kinds=${kinds} name=${name} tab=${tab} deletion=${{ text: "Its revisions and logs are deleted too." }}
        actions=${(d) => html`<${Toggle} route=${route} of=${d} />`}
        tabs=${(d) => ({
          Overview: () => html`<${Requests} kinds=${kinds} name=${name} /><${Overview} of=${d} />`,
          Playground: () => (kind === "agent" ? html`<${HTTPPlayground} route=${route} body=${{ inputs: "Hello" }} />` : html`<${MCPPlayground} route=${route} />`),
          Revisions: () => html`<${Revisions} route=${route} />`,
          Logs: () => html`<${Logs} kinds=${kinds} name=${name} />`,
          Traces: () => html`<${TraceList} kinds=${kinds} name=${name} />`,
        })} />`;
  }
  const columns = [
    column.name(kinds), column.status,
    { title: "Revision", type: "minor", cell: (d) => code(d.spec.revision.active) },
    { title: "Access", cell: (d) => (d.spec.public ? "Public" : "Private") },
    column.labels, column.created,
  ];
  return html`
    <${Page} title=${title} about=${about}>
      <${PagedList} route="/${kinds}" columns=${columns}
        empty=${html`<${Empty} title="No ${kinds} yet" command="agentdrive deploy docs/examples/${example}">Deploy a directory that has a blaxel.toml.<//>`} />
    <//>`;
}
