import { useEffect, useState } from "preact/hooks";
import { api } from "./api.js";

export function useEvent(name, handler) {
  useEffect(() => {
    addEventListener(name, handler);
    return () => removeEventListener(name, handler);
  });
}

// refresh reloads every query on the page.
export const refresh = () => dispatchEvent(new Event("refresh"));

// useQuery loads a route, and again every so many seconds while the tab is visible.
// After an error, data is that of the last success. A falsy route loads nothing.
export function useQuery(route, every = 0, load = api) {
  const [state, setState] = useState({});
  useEffect(() => {
    if (!route) return;
    let timer, request;
    const stop = () => {
      clearTimeout(timer);
      request?.abort();
    };
    const run = async () => {
      stop();
      const { signal } = (request = new AbortController());
      const result = await load(route, { signal: AbortSignal.any([signal, AbortSignal.timeout(every ? 15_000 : 40_000)]) })
        .then((data) => ({ data }), (error) => ({ error }));
      if (signal.aborted) return;
      setState((old) => ({ route, data: old.route === route && result.error?.status !== 404 ? old.data : undefined, ...result }));
      if (every) timer = setTimeout(() => document.hidden || run(), every * 1000);
    };
    const resume = () => every && !document.hidden && run();
    run();
    addEventListener("refresh", run);
    document.addEventListener("visibilitychange", resume);
    return () => {
      stop();
      removeEventListener("refresh", run);
      document.removeEventListener("visibilitychange", resume);
    };
  }, [route, every]);
  return state.route === route ? state : {};
}

// useDebounced follows value once it has stopped changing.
export function useDebounced(value) {
  const [settled, setSettled] = useState(value);
  useEffect(() => {
    const timer = setTimeout(setSettled, 250, value);
    return () => clearTimeout(timer);
  }, [value]);
  return settled;
}

// useCursors remembers the way back through a list. A new filter starts at page 0.
export function useCursors(filter) {
  const [state, setState] = useState({ filter, cursors: [] });
  const cursors = state.filter === filter ? state.cursors : [];
  return {
    page: cursors.length,
    cursor: cursors.at(-1),
    forward: (cursor) => setState({ filter, cursors: [...cursors, cursor] }),
    back: () => setState({ filter, cursors: cursors.slice(0, -1) }),
  };
}

// useRoute parses a location such as #/drives/demo/files?path=/a.
export function useRoute() {
  const [hash, setHash] = useState(location.hash);
  useEvent("hashchange", () => setHash(location.hash));
  useEffect(() => setHash(location.hash));
  const url = new URL(`http://console/${hash.replace(/^#\/*/, "")}`);
  return { parts: url.pathname.split("/").filter(Boolean), params: url.searchParams };
}
