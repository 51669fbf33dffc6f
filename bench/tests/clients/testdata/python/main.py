"""What the documentation of the public client shows, done with the client.

DESIGN.md has the table of snippets and cases.
"""

import asyncio

from cases import run
from drives import drives
from files import files
from previews import previews
from processes import processes
from sandboxes import dated, remove, sandboxes, start
from schedules import schedules
from volumes import volumes


async def main():
    one = {}  # the sandboxes that all cases use, by what they are for
    first, last = [("start", lambda: start(one)), ("expiration/date", dated)], ("end", remove)
    await run([*first, *drives(one), *files(one), *processes(one), *previews(one), *schedules(one), *sandboxes(one), *volumes, last])


asyncio.run(main())
