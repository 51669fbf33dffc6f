"""The drive, file, process and volume cases of main.py, for emulated virtual machines."""

import asyncio

from cases import run
from drives import drives
from files import files
from processes import processes
from sandboxes import remove, start
from volumes import volumes

one = {}
asyncio.run(run([("start", lambda: start(one)), *drives(one), *files(one), *processes(one), *volumes, ("end", remove)], 180))
