import { api, path } from "../api.js";
import { DeleteButton, ask, nameField } from "../dialog.js";
import { useQuery } from "../hooks.js";
import { HTTPPlayground } from "../playground.js";
import { Detail, Details, PagedList, column, links } from "../resource.js";
import { Card, Empty, Loaded, LongTable, Page, code, html } from "../ui.js";
import { Requests } from "./requests.js";
import { TraceList } from "./traces.js";

const policiesField = { name: "policies", label: "Policies", hint: "Names, separated by commas" };
const names = (text) => text.split(/[\s,]+/).filter(Boolean);

const attachPolicies = (route, { spec }) => ask({
  title: "Set the policies", button: "Save", fields: [{ ...policiesField, value: spec.policies?.join(", ") }],
  submit: ({ policies }) => api(route, { method: "PUT", body: { spec: { policies: names(policies) } } }),
});

const create = () => ask({
  title: "New model", button: "Create",
  fields: [
    nameField,
    { name: "connection", label: "Connection", required: true },
    { name: "model", label: "The provider's name for the model", required: true },
    policiesField,
  ],
  async submit({ name, connection, model, policies }) {
    const spec = { integrationConnections: [connection.trim()], runtime: { model: model.trim() }, policies: names(policies) };
    const { metadata } = await api("/models", { method: "POST", body: { metadata: { name: name.trim() }, spec } });
    location.hash = path`#/models/${metadata.name}`;
  },
});

const connect = (providers) => ask({
  title: "New connection", button: "Create",
  fields: [
    nameField,
    { name: "integration", label: "Provider", options: providers.map((p) => p.name) },
    { name: "apiKey", label: "API key", type: "password", hint: "Stored encrypted, and never shown again" },
    { name: "endpoint", label: "Endpoint", type: "url", hint: "Leave empty for the provider's own" },
  ],
  submit: ({ name, integration, apiKey, endpoint }) => api("/integrations/connections", {
    method: "POST",
    body: { metadata: { name: name.trim() }, spec: { integration, secret: apiKey ? { apiKey: apiKey.trim() } : {}, config: endpoint ? { endpoint } : {} } },
  }),
});

function Connections() {
  const providers = useQuery("/integrations").data?.filter((i) => i.use === "model");
  return html`
    <${Card} title="Connections" actions=${html`<button disabled=${!providers} onClick=${() => connect(providers)}>New connection</button>`}>
      <${Loaded} query=${useQuery("/integrations/connections")}>${(connections) => html`
        <${LongTable} rows=${connections} id=${(c) => c.metadata.name} empty=${html`<${Empty} title="No connections">A connection holds the credentials for a provider.<//>`} columns=${[
          { title: "Name", cell: (c) => html`<span class="name">${c.metadata.name}</span>` },
          { title: "Integration", cell: (c) => c.spec.integration },
          { title: "Endpoint", type: "wrap minor", cell: (c) => code(c.spec.config?.endpoint) },
          column.created,
          { type: "action", cell: ({ metadata: { name } }) => html`<${DeleteButton} kind="connection" name=${name} route=${path`/integrations/connections/${name}`} />` },
        ]} />`}
      <//>
    <//>`;
}

const columns = [
  column.name("models"), column.status,
  { title: "Provider", type: "minor", cell: (m) => m.spec.runtime.type },
  { title: "Model", type: "minor", cell: (m) => code(m.spec.runtime.model) },
  { title: "Policies", cell: (m) => links("policies", m.spec.policies) },
  column.created,
];

const chat = { messages: [{ role: "user", content: "Say hello." }] };

export const Models = ({ me, name, tab }) => name
  ? html`
    <${Detail} kind="model" kinds="models" name=${name} tab=${tab} deletion=${{ text: "Requests to it will fail." }}
      actions=${(model) => html`<button onClick=${() => attachPolicies(path`/models/${name}`, model)}>Set policies</button>`}
      tabs=${(model) => ({
        Overview: () => html`
          <${Requests} kinds="models" name=${name} />
          <${Details} of=${model} facts=${{
            URL: code(model.metadata.url), Provider: model.spec.runtime.type, Model: code(model.spec.runtime.model), Connection: model.spec.integrationConnections?.[0],
            Fallbacks: links("models", model.spec.fallbacks), Policies: links("policies", model.spec.policies),
          }} />`,
        Playground: () => html`<${HTTPPlayground} route=${path`/models/${name}`} path="/v1/chat/completions" body=${chat} />`,
        Traces: () => html`<${TraceList} kinds="models" name=${name} />`,
      })} />`
  : html`
    <${Page} title="Models" about="Endpoints that forward to a provider, count tokens and apply policies." actions=${html`<button class="primary" onClick=${create}>New model</button>`}>
      <${PagedList} route="/models" columns=${columns} empty=${html`<${Empty} title="No models yet">An administrator creates a connection first.<//>`} />
      ${me.role === "admin" && html`<${Connections} />`}
    <//>`;
