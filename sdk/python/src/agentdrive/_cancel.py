"""Lets a long call notice that the task which awaits it was cancelled."""

import asyncio
import threading
from contextvars import ContextVar

cancelled: ContextVar[threading.Event | None] = ContextVar("cancelled", default=None)


def raise_if_cancelled() -> None:
    event = cancelled.get()
    if event and event.is_set():
        raise asyncio.CancelledError
