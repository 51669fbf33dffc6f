// Recognizes the data directories of Agent Drive, which hold keys. Keep it in step with internal/datadir.

import { existsSync, realpathSync } from "node:fs";
import { dirname, join, resolve } from "node:path";

const signatures = [
  ["mounter", "mounts", "run", "logs"],
  ["cluster.key", "cluster.json", "metaserver-1"],
  ["cluster.key", "identity.json"],
];

export function isDataDir(directory: string): boolean {
  return signatures.some((names) => names.every((name) => existsSync(join(directory, name))));
}

export function inDataDir(directory: string): boolean {
  const real = existsSync(directory) ? realpathSync(directory) : resolve(directory);
  return isDataDir(real) || (dirname(real) !== real && inDataDir(dirname(real)));
}
