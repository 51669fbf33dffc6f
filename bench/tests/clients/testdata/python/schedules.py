from cases import equal, until


def schedules(one):
    async def once():
        sandbox = one["red"]
        command = {"command": "echo $WORD", "name": "scheduled", "env": {"WORD": "woke"}}
        entry = await sandbox.schedules.create({"type": "sleep", "value": "1s", "input": command})
        equal((entry.type_, entry.input_.env["WORD"]), ("at", "********"), "schedule")

        async def executions():
            return (await sandbox.schedules.executions()).data

        [execution] = await until("an execution", executions)
        equal((execution.status, execution.schedule_id), ("succeeded", entry.id), "execution")
        equal((await sandbox.process.wait("scheduled", interval=100)).logs, "woke\n", "output")

    return [("schedules", once)]
