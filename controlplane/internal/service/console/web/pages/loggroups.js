// Sums up the entries of a drive's log by path.

import { api } from "../api.js";

const maxEntries = 100_000;

// loadLog reads many pages at once, because one installation of packages fills dozens of them.
export async function loadLog(route, options) {
  const [base, search] = route.split("?");
  const params = new URLSearchParams(search);
  let entries = [], nextCursor;
  do {
    const page = await api(`${base}?${params}`, options);
    [entries, nextCursor] = [entries.concat(page.entries), page.nextCursor];
    params.set("cursor", nextCursor);
  } while (nextCursor && entries.length < maxEntries);
  return { entries, nextCursor };
}

// groupByPath returns a group for each name in the deepest directory that has all entries, the latest
// first. For example, /app/src/a, /app/src/b and /app/README give /app/src and /app/README.
export function groupByPath(entries) {
  const paths = entries.map((e) => e.path.split("/").filter(Boolean));
  let depth = 0;
  for (; ; depth++) { // an entry of the directory itself, such as its creation, does not stop the descent
    const longer = paths.filter((names) => names.length > depth);
    if (!longer.some((names) => names.length > depth + 1) || longer.some((names) => names[depth] !== longer[0][depth])) break;
  }
  const groups = new Map();
  for (const [i, entry] of entries.entries()) {
    const path = `/${paths[i].slice(0, depth + 1).join("/")}`;
    if (!groups.has(path)) groups.set(path, { path, changes: 0, authors: new Set(), time: entry.time, hasChildren: false });
    const group = groups.get(path);
    group.changes++;
    group.authors.add(entry.author);
    group.hasChildren ||= paths[i].length > depth + 1;
  }
  return [...groups.values()];
}
