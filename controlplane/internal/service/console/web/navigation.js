// The menu. It leaves out the pages of features that the workspace does not use.

import { useEffect, useState } from "preact/hooks";
import { useQuery } from "./hooks.js";
import { Icon, html } from "./ui.js";

const storageKey = "agentdrive.allPages";
const pollSeconds = 30;

// useHasItems stops asking once a list has had an item, because listing traces can read their whole store.
function useHasItems(route) {
  const [found, setFound] = useState(false);
  const reply = useQuery(!found && `${route}?limit=1`, pollSeconds).data;
  const hasItems = (reply?.data ?? reply)?.length > 0;
  useEffect(() => {
    if (hasItems) setFound(true);
  }, [hasItems]);
  return found;
}

// useUnusedPages returns the IDs of the optional pages that have nothing to show.
function useUnusedPages() {
  const used = {
    agents: useHasItems("/agents"),
    functions: useHasItems("/functions"),
    jobs: useHasItems("/jobs"),
    models: useHasItems("/models"),
    policies: useHasItems("/policies"),
    traces: useHasItems("/observability/traces"),
  };
  used.metrics = used.agents || used.functions || used.models || used.traces;
  return Object.keys(used).filter((id) => !used[id]);
}

export function Navigation({ sections, current, operator }) {
  const unused = useUnusedPages().filter((id) => id !== current);
  const [showAll, setShowAll] = useState(() => localStorage.getItem(storageKey) === "true");
  const toggle = () => {
    localStorage.setItem(storageKey, !showAll);
    setShowAll(!showAll);
  };
  const listed = ([id]) => (id === "cluster" ? operator : showAll || !unused.includes(id));
  return html`
    <nav aria-label="Pages">
      ${Object.entries(sections).map(([section, pages]) => {
        const entries = Object.entries(pages).filter(listed);
        return entries.length > 0 && html`
          <h2>${section}</h2>
          ${entries.map(([id, [title]]) => html`
            <a key=${id} href="#/${id}" aria-current=${id === current ? "page" : undefined}><${Icon} name=${id} />${title}</a>`)}`;
      })}
      ${unused.length > 0 && html`<button onClick=${toggle}>${showAll ? "Hide unused pages" : "Show all pages"}</button>`}
    </nav>`;
}
