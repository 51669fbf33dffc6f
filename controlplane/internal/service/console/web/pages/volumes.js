import { api, path } from "../api.js";
import { DeleteButton, ask, nameField } from "../dialog.js";
import { mebibytes } from "../format.js";
import { PagedList, column, workloadLink } from "../resource.js";
import { Empty, Page, html } from "../ui.js";

const sizeField = { name: "size", label: "Size in MiB", type: "number", required: true };

const create = () => ask({
  title: "New volume", button: "Create", fields: [nameField, { ...sizeField, min: 8, value: 1024, hint: "It can grow later, but not shrink" }],
  submit: ({ name, size }) => api("/volumes", { method: "POST", body: { metadata: { name: name.trim() }, spec: { size: Number(size) } } }),
});

const grow = ({ metadata: { name }, spec }) => ask({
  title: `Grow volume ${name}`, button: "Grow", fields: [{ ...sizeField, min: spec.size, value: spec.size }],
  submit: ({ size }) => api(path`/volumes/${name}`, { method: "PUT", body: { spec: { size: Number(size) } } }),
});

function holder({ state }) {
  const [type, name] = state?.attachedTo?.split(":") ?? [];
  if (!type) return html`<span class="muted">Not attached</span>`;
  return html`${type === "host" ? name : workloadLink(type, name)} <span class="muted">${type}</span>`;
}

const columns = [
  { title: "Name", cell: (v) => html`<span class="name">${v.metadata.name}</span>` },
  column.status,
  { title: "Size", type: "number", cell: (v) => html`${mebibytes(v.spec.size)}${v.state?.resizeError && html`<small class="warning">${v.state.resizeError}</small>`}` },
  { title: "Attached to", cell: holder },
  { title: "Template", type: "minor", cell: (v) => v.spec.template },
  column.created,
  {
    type: "action",
    cell: (v) => html`
      <button aria-label="Grow volume ${v.metadata.name}" onClick=${() => grow(v)}>Grow</button>
      <${DeleteButton} kind="volume" name=${v.metadata.name} route=${path`/volumes/${v.metadata.name}`} typed text="Its data is deleted. This cannot be undone." />`,
  },
];

export const Volumes = () => html`
  <${Page} title="Volumes" about="Replicated block devices, each attached to one holder at a time." actions=${html`<button class="primary" onClick=${create}>New volume</button>`}>
    <${PagedList} route="/volumes" columns=${columns} empty=${html`<${Empty} title="No volumes yet" command="agentdrive volume create NAME --size 1GiB" />`} />
  <//>`;
