"""The async form. Each call runs its plain form on a thread of its own, so long commands never wait for each other."""

import asyncio
import contextvars
import functools
import threading
from collections.abc import Callable, Coroutine, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from typing import Concatenate, Self

from ._cancel import cancelled
from ._client import Client
from ._drive import Drive
from ._overlay import AtEnd, Overlay
from ._resource import Resource
from ._sandbox import Sandbox


async def _in_thread[R](call: Callable[[], R]) -> R:
    """After a cancellation it waits until the call has stopped, so that nothing is created behind a clean-up."""
    stop, context, executor = threading.Event(), contextvars.copy_context(), ThreadPoolExecutor(1)
    context.run(cancelled.set, stop)
    future = asyncio.get_running_loop().run_in_executor(executor, context.run, call)
    executor.shutdown(wait=False)
    try:
        return await asyncio.shield(future)
    except asyncio.CancelledError:
        stop.set()
        with suppress(Exception):
            result = await future
            if isinstance(result, Resource):  # nobody else can close it
                await _in_thread(result.close)
        raise


class _Async[Plain: Resource]:
    def __init__(self, plain: Plain) -> None:
        self.plain = plain
        self.name = plain.name

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        await _in_thread(self.plain.close)


def _threaded[Plain: Resource, **P, R](
    method: Callable[Concatenate[Plain, P], R],
) -> Callable[Concatenate[_Async[Plain], P], Coroutine[None, None, R]]:
    @functools.wraps(method)
    async def call(self: _Async[Plain], /, *args: P.args, **kwargs: P.kwargs) -> R:
        return await _in_thread(lambda: method(self.plain, *args, **kwargs))

    return call


class AsyncSandbox(_Async[Sandbox]):
    """The async form of Sandbox. Cancelling `run` kills the command."""

    run = _threaded(Sandbox.run)
    read = _threaded(Sandbox.read)
    write = _threaded(Sandbox.write)


class AsyncOverlay(AsyncSandbox):
    """The async form of Overlay."""

    plain: Overlay

    @property
    def commit_to(self) -> str | None:
        return self.plain.commit_to

    async def commit(
        self,
        prefix: str = "",
        *,
        path: str | None = None,
        gitignore: bool = False,
        exclude: Sequence[str] = (),
        git_programs: bool = True,
    ) -> AsyncDrive:
        def commit() -> AsyncDrive:  # a plain Drive would be closed after a cancellation, with its earlier commits
            return AsyncDrive(
                self.plain.commit(prefix, path=path, gitignore=gitignore, exclude=exclude, git_programs=git_programs)
            )

        return await _in_thread(commit)

    async def discard(self) -> None:
        await _in_thread(self.plain.discard)


class AsyncDrive(_Async[Drive]):
    """The async form of Drive."""

    @classmethod
    async def temporary(cls, prefix: str = "tmp", *, client: Client | None = None) -> Self:
        return cls(await _in_thread(lambda: Drive.temporary(prefix, client=client)))

    @classmethod
    async def open(cls, name: str, *, create: bool = False, client: Client | None = None) -> Self:
        return cls(await _in_thread(lambda: Drive.open(name, create=create, client=client)))

    async def fork(self, prefix: str = "", *, ttl: str = "7d") -> Self:
        return type(self)(await _in_thread(lambda: self.plain.fork(prefix, ttl=ttl)))

    async def sandbox(
        self, *, path: str | None = None, image: str | None = None, memory: int | None = None
    ) -> AsyncSandbox:
        return AsyncSandbox(await _in_thread(lambda: self.plain.sandbox(path=path, image=image, memory=memory)))

    async def overlay(
        self,
        *,
        path: str | None = None,
        image: str | None = None,
        memory: int | None = None,
        snapshot: str | None = None,
        size: str | None = None,
        warm: bool = False,
        commit_at_end: AtEnd | None = None,
        ttl: str = "7d",
    ) -> AsyncOverlay:
        start = functools.partial(self.plain.overlay, path=path, image=image, memory=memory, snapshot=snapshot)
        return AsyncOverlay(await _in_thread(lambda: start(size=size, warm=warm, commit_at_end=commit_at_end, ttl=ttl)))

    keep = _threaded(Drive.keep)
    delete = _threaded(Drive.delete)
    keep_history = _threaded(Drive.keep_history)
    upload = _threaded(Drive.upload)
    download = _threaded(Drive.download)
    run = _threaded(Drive.run)
    diff = _threaded(Drive.diff)
    patch = _threaded(Drive.patch)
    merge = _threaded(Drive.merge)
    branch = _threaded(Drive.branch)
    undo = _threaded(Drive.undo)
    log = _threaded(Drive.log)
