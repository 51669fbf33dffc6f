"""Runs the job of docs/examples. The test kills the control plane between the steps."""

import asyncio
import sys

from blaxel.core.jobs import bl_job
from cases import equal, run

TASKS, job = int(sys.argv[2]), bl_job("squares")


async def start():
    equal(job.run([{"n": n} for n in range(TASKS)], execution_id="many"), "many", "ID")


async def finish():
    done = job.wait_for_execution("many", max_wait=300, interval=1)
    equal((done.status, done.stats.success, len(done.tasks)), ("succeeded", TASKS, TASKS), "result")
    equal([e.metadata.id for e in job.list_executions()], ["many"], "executions")


asyncio.run(run([(sys.argv[1], globals()[sys.argv[1]])], limit=300))
