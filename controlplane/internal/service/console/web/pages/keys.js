import { useState } from "preact/hooks";
import { api, path } from "../api.js";
import { DeleteButton, Field, ask } from "../dialog.js";
import { useQuery } from "../hooks.js";
import { Card, Empty, Loaded, LongTable, Page, Time, code, html } from "../ui.js";

const routeOf = ({ kind, id }) => (kind === "user" ? path`/users/${id}` : path`/service_accounts/${id}`);
const roleField = { name: "role", label: "Role", options: ["member", "admin"] };

const secret = (label, value) =>
  html`<${Field} label=${label} value=${value} readonly onFocus=${(e) => e.target.select()} hint="Copy it now. It is not shown again." />`;

function AccountKeys({ account }) {
  const route = `${routeOf(account)}/api_keys`;
  const create = () => ask({
    title: `New key for ${account.name}`, button: "Create",
    fields: [{ name: "name", label: "Name", required: true }, { name: "expires_in", label: "Lifetime", value: "90d", hint: "Leave empty for a key that never expires" }],
    submit: (body) => api(route, { method: "POST", body }),
    show: (key) => secret("API key", key.apiKey),
  });
  return html`
    <${Card} title="Keys of ${account.name}" actions=${html`<button class="primary" onClick=${create}>New key</button>`}>
      <${Loaded} query=${useQuery(route)}>${(keys) => html`
        <${LongTable} rows=${keys} id=${(k) => k.id} empty=${html`<${Empty} title="No keys" />`} columns=${[
          { title: "Name", type: "wrap", cell: (k) => html`<span class="name">${k.name}</span>` },
          { title: "ID", type: "minor", cell: (k) => code(k.id) },
          { title: "Created", type: "minor", cell: (k) => html`<${Time} value=${k.createdAt} />` },
          { title: "Expires", cell: (k) => (k.expires_at ? html`<${Time} value=${k.expires_at} />` : "Never") },
          { type: "action", cell: (k) => html`<${DeleteButton} label="Revoke" kind="key" name=${k.name ?? k.id} route=${route + path`/${k.id}`} text="Everything that uses it loses access." />` },
        ]} />`}
      <//>
    <//>`;
}

async function loadAccounts(_, options) {
  const [users, clients] = await Promise.all([api("/users", options), api("/service_accounts", options)]);
  return [
    ...users.map((u) => ({ kind: "user", id: u.sub, name: u.email, role: u.role })),
    ...clients.map((c) => ({ kind: "service account", id: c.client_id, name: c.name, role: c.role })),
  ];
}

const addUser = () => ask({
  title: "Add a user", button: "Add", text: "No e-mail is sent. Create a key for the user afterwards.",
  fields: [{ name: "email", label: "E-mail address", required: true }, roleField],
  submit: (body) => api("/users", { method: "POST", body }),
});

const addClient = () => ask({
  title: "New service account", button: "Create", fields: [{ name: "name", label: "Name", required: true }, roleField],
  submit: (body) => api("/service_accounts", { method: "POST", body }),
  show: (client) => html`<p>OAuth client ID: ${code(client.client_id)}</p>${secret("Client secret", client.client_secret)}`,
});

const Accounts = ({ me, onSelect }) => html`
  <${Card} title="Accounts" actions=${html`<button onClick=${addUser}>Add user</button><button onClick=${addClient}>New service account</button>`}>
    <${Loaded} query=${useQuery("accounts", 0, loadAccounts)}>${(accounts) => html`
      <${LongTable} rows=${accounts} id=${(a) => a.id} columns=${[
        { title: "Name", type: "wrap", cell: (a) => html`<span class="name">${a.name}</span>` },
        { title: "Type", type: "minor", cell: (a) => a.kind },
        { title: "Role", cell: (a) => a.role },
        {
          type: "action",
          cell: (a) => html`
            <button aria-label="Keys of ${a.name}" onClick=${() => onSelect(a)}>Keys</button>
            ${a.id !== me.id && html`<${DeleteButton} label="Remove" kind=${a.kind} name=${a.name} route=${routeOf(a)} text="Its keys stop working in this workspace." onDone=${() => onSelect(me)} />`}`,
        },
      ]} />`}
    <//>
  <//>`;

export function Keys({ me }) {
  const [account, setAccount] = useState(me);
  return html`
    <${Page} title="API keys" about="A key acts with the role of its account.">
      <${AccountKeys} account=${account} />
      ${me.role === "admin" && html`<${Accounts} me=${me} onSelect=${setAccount} />`}
    <//>`;
}
