import { useLayoutEffect, useRef, useState } from "preact/hooks";
import { query } from "./api.js";
import { clock, count, plain } from "./format.js";
import { useDebounced, useQuery } from "./hooks.js";
import { Card, Empty, Loaded, Search, html } from "./ui.js";

// Output follows the end of its content until the user scrolls up.
export function Output({ label, children }) {
  const element = useRef();
  const following = useRef(true);
  useLayoutEffect(() => {
    if (following.current) element.current.scrollTop = element.current.scrollHeight;
  });
  const onScroll = ({ target: e }) => (following.current = e.scrollHeight - e.scrollTop - e.clientHeight < 24);
  return html`<pre class="output" tabindex="0" aria-label=${label} ref=${element} onScroll=${onScroll}>${children}</pre>`;
}

const severityError = 17; // as in OpenTelemetry

export const Lines = ({ of }) => html`
  <${Output} label="Logs">${of.map((line) => html`
    <div class=${line.severity >= severityError ? "error" : ""}><time>${clock(line.timestamp)}</time>${plain(line.message)}</div>`)}
  <//>`;

// Logs shows the newest lines of an agent, function or job. filter adds query parameters.
export function Logs({ kinds, name, filter }) {
  const [text, setText] = useState("");
  const search = useDebounced(text);
  const logs = useQuery(`/observability/logs${query({ resourceType: kinds, workloadIds: name, search, ...filter })}`, 3);
  return html`
    <${Card} title="Logs" actions=${html`<${Search} label="Search the logs" value=${text} onInput=${setText} />`}>
      <${Loaded} query=${logs}>${({ [name]: { logs, totalCount } }) => logs.length === 0
        ? html`<${Empty} title=${search ? "Nothing matches" : "No output yet"} />`
        : html`
          <${Lines} of=${logs.toReversed()} />
          ${totalCount > logs.length && html`<footer class="pager muted">The newest ${count(logs.length)} of ${count(totalCount)} lines</footer>`}`}
      <//>
    <//>`;
}
