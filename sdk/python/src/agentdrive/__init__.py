"""Upload, fork, run, review and merge with Agent Drive. The manual is docs/guide/python-and-typescript.md."""

from ._async import AsyncDrive, AsyncOverlay, AsyncSandbox
from ._branch import Branch
from ._client import Client
from ._drive import Drive
from ._errors import (
    AgentDriveError,
    APIError,
    BranchError,
    CommandError,
    ConflictError,
    MergeConflictError,
    NotFoundError,
    UnreachableError,
)
from ._overlay import Overlay
from ._results import Change, CommandResult, Conflict, LogEntry, MergeResult, Transfer
from ._sandbox import Sandbox

__all__ = [
    "APIError",
    "AgentDriveError",
    "AsyncDrive",
    "AsyncOverlay",
    "AsyncSandbox",
    "Branch",
    "BranchError",
    "Change",
    "Client",
    "CommandError",
    "CommandResult",
    "Conflict",
    "ConflictError",
    "Drive",
    "LogEntry",
    "MergeConflictError",
    "MergeResult",
    "NotFoundError",
    "Overlay",
    "Sandbox",
    "Transfer",
    "UnreachableError",
]
