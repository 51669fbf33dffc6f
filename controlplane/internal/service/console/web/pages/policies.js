import { api, path } from "../api.js";
import { ask, nameField } from "../dialog.js";
import { count } from "../format.js";
import { useQuery } from "../hooks.js";
import { Detail, Details, PagedList, column, link } from "../resource.js";
import { Card, Empty, Loaded, LongTable, Meter, Page, Time, chips, html } from "../ui.js";

const directions = ["input", "output", "total"];

const limitFields = (limits = {}) => [
  { name: "granularity", label: "Window", options: ["minute", "hour", "day", "month"], value: limits.granularity },
  { name: "step", label: "Length of the window", type: "number", min: 1, required: true, value: limits.step || 1 },
  ...directions.map((name) => ({ name, label: `Most ${name} tokens`, type: "number", min: 0, placeholder: "No limit", value: limits[name] })),
];

const limitsOf = (values) => ({ granularity: values.granularity, ...Object.fromEntries(["step", ...directions].map((name) => [name, Number(values[name])])) });

const create = () => ask({
  title: "New token limit", button: "Create", fields: [nameField, ...limitFields()],
  submit: (values) => api("/policies", { method: "POST", body: { metadata: { name: values.name.trim() }, spec: { type: "maxToken", maxTokens: limitsOf(values) } } }),
});

const edit = ({ metadata: { name }, spec }) => ask({
  title: `Change policy ${name}`, button: "Save", fields: limitFields(spec.maxTokens),
  submit: (values) => api(path`/policies/${name}`, { method: "PUT", body: { spec: { ...spec, maxTokens: limitsOf(values) } } }),
});

function rule({ spec: { maxTokens: t, locations, flavors } }) {
  if (!t) return chips((locations ?? flavors)?.map(({ type, name }) => `${type} ${name}`));
  const limits = directions.filter((name) => t[name]).map((name) => `${count(t[name])} ${name}`);
  return `${limits.join(", ") || "Unlimited"} tokens per ${t.step > 1 ? `${t.step} ${t.granularity}s` : t.granularity}`;
}

const budgetColumns = (limits) => [
  { title: "State", cell: ({ tokens: t }) => html`<span class="badge ${t?.exceeded ? "bad" : "good"}">${t?.exceeded ? "exceeded" : "within the limit"}</span>` },
  ...directions.filter((name) => limits[name]).map((name) => ({
    title: `Tokens, ${name}`,
    cell: ({ tokens: t }) => t && html`${count(t[name])} of ${count(limits[name])}<${Meter} label="${name} tokens" value=${t[name]} max=${limits[name]} />`,
  })),
  { title: "Resets", type: "minor", cell: (user) => html`<${Time} value=${user.tokens?.resetsAt} />` },
];

const Users = ({ policy: { metadata, spec } }) => html`
  <${Card} title="Attached to">
    <${Loaded} query=${useQuery(path`/policies/${metadata.name}/usages`, 3)}>${(usages) => html`
      <${LongTable} rows=${Object.entries(usages).flatMap(([kinds, users]) => (users ?? []).map((user) => ({ kinds, ...user })))}
        empty=${html`<${Empty} title="Nothing uses this policy">Name it under policies in a blaxel.toml, or on the page of a model.<//>`}
        columns=${[
          { title: "Name", cell: (user) => html`${link(user.kinds, user.name)} <span class="muted">${user.kinds.slice(0, -1)}</span>` },
          ...(spec.maxTokens ? budgetColumns(spec.maxTokens) : []),
        ]} />`}
    <//>
  <//>`;

const columns = [
  column.name("policies"),
  { title: "Type", type: "minor", cell: (p) => p.spec.type },
  { title: "Rule", type: "wrap", cell: rule },
  { title: "Attached to", type: "number", cell: (p) => count(Object.values(p.usage ?? {}).reduce((a, b) => a + b, 0)) },
  column.created,
];

export function Policies({ me, name }) {
  const admin = me.role === "admin";
  return name
    ? html`
      <${Detail} kind="policy" kinds="policies" name=${name} deletion=${admin && {}}
        actions=${(policy) => admin && policy.spec.maxTokens && html`<button onClick=${() => edit(policy)}>Change limits</button>`}
        tabs=${(policy) => ({
          Overview: () => html`
            <${Users} policy=${policy} />
            <${Details} of=${policy} facts=${{ Type: policy.spec.type, Rule: rule(policy), "Applies to": chips(policy.spec.resourceTypes) }} />`,
        })} />`
    : html`
      <${Page} title="Policies" about="Limits on tokens, and on where workloads run." actions=${admin && html`<button class="primary" onClick=${create}>New token limit</button>`}>
        <${PagedList} route="/policies" columns=${columns} empty=${html`<${Empty} title="No policies yet">Without one, nothing is limited.<//>`} />
      <//>`;
}
