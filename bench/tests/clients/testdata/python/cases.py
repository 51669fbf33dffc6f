"""Runs cases one after the other and tells each as one line of JSON."""

import asyncio
import json
import os
import time
import traceback

LIMIT = 60  # seconds; bounds a failure, nothing is decided by it
EXCEPTIONS = json.loads(os.environ.get("EXCEPTIONS", "{}"))  # why the platform cannot run a case, by its name


def equal(got, want, what):
    assert got == want, f"{what}: {got!r} instead of {want!r}"


async def refused(action, what):
    """Return why an action failed; it must."""
    try:
        await action
    except Exception as e:
        return f"{type(e).__name__}: {e}"
    raise AssertionError(f"{what} did not fail")


async def until(what, attempt):
    """Repeat an attempt until it returns something true."""
    end = time.monotonic() + LIMIT / 2
    while True:
        got = await attempt()
        if got:
            return got
        assert time.monotonic() < end, f"waited in vain: {what}"
        await asyncio.sleep(0.1)


async def run(cases, limit=LIMIT):
    """Without the first case there is nothing to go on with."""
    for name, body in cases:
        if name in EXCEPTIONS:
            print(json.dumps({"case": name, "skipped": EXCEPTIONS[name]}), flush=True)
            continue
        begin, error = time.monotonic(), ""
        try:
            await asyncio.wait_for(body(), limit)
        except Exception:
            error = traceback.format_exc()
        ms = int((time.monotonic() - begin) * 1000)
        print(json.dumps({"case": name, "error": error, "ms": ms}), flush=True)
        if error and name == cases[0][0]:
            return
    print(json.dumps({"done": True}), flush=True)
