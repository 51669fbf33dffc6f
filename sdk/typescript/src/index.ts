// Upload, fork, run, review and merge with Agent Drive. The manual is docs/guide/python-and-typescript.md.

/// <reference lib="esnext.disposable" preserve="true" />

export type { Branch, BranchOptions } from "./branch.js";
export { Client } from "./client.js";
export { Drive } from "./drive.js";
export type { DiffOptions, LogOptions, MergeOptions, UndoOptions } from "./drive.js";
export * from "./errors.js";
export { Overlay } from "./overlay.js";
export type { CommitOptions, OverlayOptions } from "./overlay.js";
export type * from "./results.js";
export { Sandbox } from "./sandbox.js";
export type { RunOptions, SandboxOptions } from "./sandbox.js";
export type { UploadOptions } from "./upload.js";
