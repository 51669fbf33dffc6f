// What the calls return.

/** The result of an upload or a download. */
export interface Transfer {
  files: number;
  bytes: number;
  /** Data directories of Agent Drive, which hold keys, and named pipes, sockets and devices. */
  skipped: string[];
}

/** An ended command. The sandbox keeps the last 4 MiB of each stream. */
export interface CommandResult {
  exitCode: number;
  stdout: string;
  stderr: string;
  /** Both streams, in the order of their arrival. */
  output: string;
  timedOut: boolean;
}

export interface Change {
  kind: "added" | "removed" | "modified" | "renamed";
  path: string;
  oldPath?: string;
}

/** One change in a drive's history. */
export interface LogEntry {
  id: string;
  time: string;
  author: string;
  via?: string;
  op: string;
  path: string;
  oldPath?: string;
}

/** A path that both sides have changed, with the kind of each change. */
export interface Conflict {
  path: string;
  ours: string;
  theirs: string;
}

/** The result of a merge or an undo. Each list has at most 500 items. */
export interface MergeResult {
  applied: boolean;
  added: number;
  modified: number;
  removed: number;
  /** The conflicts that `prefer` has decided. */
  conflicts: Conflict[];
  /** Hooks and settings that can make git run a program, and were not merged. */
  leftOutGitPrograms: string[];
  /** Such changes that were merged. */
  gitPrograms: string[];
  /** New git refs, with the commits of branches that both sides have changed. */
  keptRefs: { repository: string; ref: string; as: string }[];
  /** Lock files, logs and caches whose changes were not taken. */
  skipped: string[];
  warning?: string;
}
