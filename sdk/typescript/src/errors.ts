import type { CommandResult, Conflict } from "./results.js";

/** The base of the package's exceptions. */
export class AgentDriveError extends Error {
  override name = this.constructor.name;
}

/** The connection failed. The request may or may not have taken effect. */
export class UnreachableError extends AgentDriveError {}

/** The API has refused a request. */
export class APIError extends AgentDriveError {
  constructor(message: string, readonly status: number) {
    super(message);
  }
}

/** A drive, a sandbox or a file does not exist. */
export class NotFoundError extends APIError {}

/** Something is in the way, such as an existing .git or a file in use. */
export class ConflictError extends APIError {}

/** A merge or an undo has changed nothing, because both sides have changed the same paths. */
export class MergeConflictError extends ConflictError {
  constructor(message: string, readonly conflicts: Conflict[]) {
    super(`${message}; the first conflict is ${JSON.stringify(conflicts[0]?.path)}`, 409);
  }
}

/** A git branch was not made or moved. */
export class BranchError extends AgentDriveError {}

/** A command has failed, or was killed after its timeout. */
export class CommandError extends AgentDriveError {
  constructor(command: string, readonly result: CommandResult) {
    const outcome = result.timedOut ? "was killed after its timeout" : `exited with code ${result.exitCode}`;
    super(`${JSON.stringify(command)} ${outcome}; its output ends with ${JSON.stringify(result.output.slice(-2000))}`);
  }
}
