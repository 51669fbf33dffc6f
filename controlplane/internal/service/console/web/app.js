// The login, the layout and the table of pages.

import { render } from "preact";
import { useEffect, useErrorBoundary, useRef, useState } from "preact/hooks";
import { api, login } from "./api.js";
import { Field, useSubmit } from "./dialog.js";
import { useEvent, useQuery, useRoute } from "./hooks.js";
import { Navigation } from "./navigation.js";
import { Cluster } from "./pages/cluster.js";
import { Deployments } from "./pages/deployments.js";
import { Drives } from "./pages/drives.js";
import { Jobs } from "./pages/jobs.js";
import { Keys } from "./pages/keys.js";
import { Models } from "./pages/models.js";
import { Policies } from "./pages/policies.js";
import { Metrics } from "./pages/requests.js";
import { Sandboxes } from "./pages/sandboxes.js";
import { Traces } from "./pages/traces.js";
import { Volumes } from "./pages/volumes.js";
import { Alert, Empty, Loaded, Page, html } from "./ui.js";

const sections = {
  Storage: { cluster: ["Cluster", Cluster], drives: ["Drives", Drives], volumes: ["Volumes", Volumes] },
  Compute: { sandboxes: ["Sandboxes", Sandboxes], agents: ["Agents", Deployments], functions: ["Functions", Deployments], jobs: ["Jobs", Jobs] },
  Gateway: { models: ["Models", Models], policies: ["Policies", Policies], metrics: ["Metrics", Metrics], traces: ["Traces", Traces] },
  Access: { keys: ["API keys", Keys] },
};
const pages = new Map(Object.values(sections).flatMap(Object.entries));

const Brand = () => html`<div class="brand"><img src="icon.svg" alt="" />Agent Drive</div>`;

function Login({ notice, onDone }) {
  const { busy, error, onSubmit } = useSubmit(async (values) => {
    const key = values.key.trim();
    if (!/^[\w.-]+$/.test(key)) throw new Error("That is not an API key. Paste only the value of BL_API_KEY.");
    const { workspace } = await api("/whoami", { as: { key }, signal: AbortSignal.timeout(15_000) });
    login.save({ key, workspace }, "remember" in values);
    onDone();
  });
  useEffect(() => {
    document.title = "Log in · Agent Drive";
    document.querySelector("[name=key]").focus();
  }, []);
  return html`
    <main class="login"><form class="card stack padded" onSubmit=${onSubmit}>
      <${Brand} />
      <${Field} name="key" type="password" label="API key" required autocomplete="current-password"
        hint=${html`On the host, <code>agentdrive env</code> prints one as BL_API_KEY.`} />
      <label class="row"><input type="checkbox" name="remember" />Stay logged in on this browser</label>
      ${(error || notice) && html`<${Alert}>${error?.message ?? notice}<//>`}
      <button class="primary" aria-busy=${busy}>Log in</button>
    </form></main>`;
}

function Account({ me, onChange, onLogout }) {
  const names = useQuery("/workspaces").data?.map((w) => w.name) ?? [login.current.workspace];
  const select = (event) => {
    login.save({ ...login.current, workspace: event.target.value });
    location.hash = "#/drives";
    onChange();
  };
  return html`
    <div class="account">
      <label class="field"><span>Workspace</span>
        <select value=${login.current.workspace} onChange=${select}>${names.map((name) => html`<option>${name}</option>`)}</select>
      </label>
      <small class="muted">${me && `${me.name} (${me.role})`}</small>
      <button onClick=${onLogout}>Log out</button>
    </div>`;
}

const NotFound = () => html`<${Page} title="Not found"><${Empty} title="The console has no such page" /><//>`;

// Guarded keeps the navigation usable if a workload's response breaks a page.
function Guarded({ children }) {
  const [error, reset] = useErrorBoundary((error) => console.error(error));
  return error ? html`<${Alert}><span>This page failed: ${error.message}</span><button onClick=${reset}>Retry</button><//>` : children;
}

function Shell(account) {
  const session = useQuery("/whoami");
  const me = session.data;
  const { parts: [kinds = me?.operator ? "cluster" : "drives", name, tab, item], params } = useRoute();
  const [menu, setMenu] = useState(false);
  const main = useRef();
  useEvent("hashchange", () => setMenu(false));
  useEffect(() => {
    scrollTo(0, 0);
    if (!main.current.contains(document.activeElement)) main.current.focus({ preventScroll: true });
  }, [kinds, name]);
  useEvent("keydown", (event) => {
    const search = document.querySelector("main [type=search]");
    if (event.key !== "/" || !search || event.target.closest("input, textarea, select, dialog")) return;
    event.preventDefault();
    search.focus();
  });
  const View = pages.get(kinds)?.[1] ?? NotFound;
  return html`
    <div class="shell">
      <aside class=${menu ? "open" : ""}>
        <div class="row"><${Brand} /><button class="menu" aria-expanded=${menu} onClick=${() => setMenu(!menu)}>Menu</button></div>
        <${Navigation} sections=${sections} current=${kinds} operator=${me?.operator} />
        <${Account} me=${me} ...${account} />
      </aside>
      <main class="stack" tabindex="-1" ref=${main}>
        <${Guarded} key="${kinds}/${name}">
          <${Loaded} query=${session}>${() => html`<${View} ...${{ me, kinds, name, tab, item, params }} />`}<//>
        <//>
      </main>
    </div>`;
}

// currentLogin first switches to the workspace that a link names in its query.
function currentLogin() {
  const workspace = new URLSearchParams(location.search).get("workspace");
  if (workspace && login.current) {
    login.save({ ...login.current, workspace });
    history.replaceState(null, "", location.pathname + location.hash);
  }
  return login.current;
}

function App() {
  const [notice, setNotice] = useState();
  const [current, setCurrent] = useState(currentLogin);
  const update = () => setCurrent(currentLogin());
  const logOut = (why) => {
    login.clear();
    document.querySelector("dialog")?.close();
    setNotice(why);
    update();
  };
  useEvent("unauthorized", () => logOut("The API key has expired or was revoked."));
  return current
    ? html`<${Shell} key=${current.workspace} onChange=${update} onLogout=${() => logOut()} />`
    : html`<${Login} notice=${notice} onDone=${update} />`;
}

render(html`<${App} />`, document.body.appendChild(document.createElement("div")));
