"""The package's exceptions."""

from ._results import CommandResult, Conflict


class AgentDriveError(Exception):
    """The base of the package's exceptions."""


class UnreachableError(AgentDriveError):
    """The connection failed. The request may or may not have taken effect."""


class APIError(AgentDriveError):
    """The API has refused a request."""

    def __init__(self, message: str, status: int) -> None:
        super().__init__(message)
        self.status = status


class NotFoundError(APIError):
    """A drive, a sandbox or a file does not exist."""


class ConflictError(APIError):
    """Something is in the way, such as an existing .git or a file in use."""


class MergeConflictError(ConflictError):
    """A merge or an undo has changed nothing, because both sides have changed the same paths."""

    def __init__(self, message: str, conflicts: list[Conflict]) -> None:
        super().__init__(f"{message}; the first conflict is {conflicts[0].path!r}", 409)
        self.conflicts = conflicts


class BranchError(AgentDriveError):
    """A git branch was not made or moved."""


class CommandError(AgentDriveError):
    """A command has failed, or was killed after its timeout."""

    def __init__(self, command: str, result: CommandResult) -> None:
        outcome = "was killed after its timeout" if result.timed_out else f"exited with code {result.exit_code}"
        super().__init__(f"{command!r} {outcome}; its output ends with {result.output[-2000:]!r}")
        self.result = result
