"""One task: writes the square of its argument to the drive that all tasks share."""

import json
import os
from urllib.request import urlopen

tasks = json.load(urlopen(os.environ["BL_EXECUTION_DATA_URL"]))["tasks"]
n = tasks[int(os.environ["TASK_INDEX"])]["n"]
with open(f"/results/{n}.txt", "a") as result:
    print(n * n, file=result, flush=True)
    os.fsync(result.fileno())
print("squared", n)
