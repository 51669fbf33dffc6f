// Modal forms.

import { render } from "preact";
import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { api } from "./api.js";
import { refresh } from "./hooks.js";
import { Alert, html } from "./ui.js";

// Field takes the attributes of an input, or options for a select, or rows for a textarea.
export function Field({ label, hint, options, value, ...input }) {
  if (input.type === "checkbox") return html`<label class="row"><input ...${input} />${label}</label>`;
  let control = html`<input autocomplete="off" spellcheck=${false} defaultValue=${value} ...${input} />`;
  if (options) control = html`<select ...${input}>${options.map((option) => html`<option defaultSelected=${option === value}>${option}</option>`)}</select>`;
  if (input.rows) control = html`<textarea spellcheck=${false} defaultValue=${value} ...${input} />`;
  return html`<label class="field"><span>${label}</span>${control}${hint && html`<small class="muted">${hint}</small>`}</label>`;
}

// useSubmit returns the state of a form whose values go to action.
export function useSubmit(action) {
  const [state, setState] = useState({});
  const onSubmit = async (event) => {
    event.preventDefault();
    if (state.busy) return;
    setState({ busy: true });
    try {
      setState({ result: await action(Object.fromEntries(new FormData(event.target))) });
    } catch (error) {
      setState(error.name === "AbortError" ? {} : { error });
    }
  };
  return { ...state, onSubmit };
}

// Dialog folds the fields in options away when an error first has details, which need the room.
function Dialog({ title, text, preview, fields = [], options, button, danger, submit, show, onClose }) {
  const dialog = useRef();
  useLayoutEffect(() => dialog.current.showModal(), []);
  const close = () => dialog.current?.close();
  const { busy, error, result, onSubmit } = useSubmit(async (values) => {
    const reply = await submit(values);
    refresh();
    return show ? show(reply) : close();
  });
  const folded = useRef(false);
  folded.current ||= Boolean(error?.details);
  const controls = (list) => list.map((field) => html`<${Field} ...${field} />`);
  return html`
    <dialog ref=${dialog} onClose=${onClose} onCancel=${(e) => busy && e.preventDefault()} aria-label=${title}>
      <form class="stack" onSubmit=${onSubmit}>
        <h2>${title}</h2>
        ${result ?? html`
          ${text && html`<p>${text}</p>`}${preview}
          ${fields.length > 0 && html`<div class="stack controls">${controls(fields)}</div>`}
          ${options && html`<details class="options" open=${!folded.current}><summary class="muted">More options</summary><div class="stack">${controls(options)}</div></details>`}`}
        ${error && html`<${Alert}>${error.message}<//>${error.details}`}
        <div class="row end">
          <button type="button" disabled=${busy} onClick=${close}>${result ? "Done" : "Close"}</button>
          ${!result && html`<button class=${danger ? "danger solid" : "primary"} aria-busy=${busy}>${button}</button>`}
        </div>
      </form>
    </dialog>`;
}

// ask opens a form. It closes when submit succeeds, unless show renders the reply.
export function ask(form) {
  const host = document.body.appendChild(document.createElement("div"));
  const onClose = () => {
    render(null, host);
    host.remove();
  };
  render(html`<${Dialog} ...${form} onClose=${onClose} />`, host);
}

export const nameField = { name: "name", label: "Name", required: true, hint: "Lower-case letters, digits and hyphens" };

// DeleteButton asks first. With typed, the user must enter the name.
export function DeleteButton({ kind, name, route, text, typed, onDone, label = "Delete" }) {
  const onClick = () => ask({
    title: `${label} ${kind} ${name}?`, text, button: label, danger: true,
    fields: typed ? [{ name: "name", label: `Type ${name} to confirm`, required: true }] : [],
    async submit(values) {
      if (typed && values.name.trim() !== name) throw new Error(`That is not the ${kind}'s name.`);
      await api(route, { method: "DELETE" });
      onDone?.();
    },
  });
  return html`<button class="danger" aria-label="${label} ${kind} ${name}" onClick=${onClick}>${label}</button>`;
}
