"""Gives each agent a fork of a project, then reviews, merges and undoes their work."""

import asyncio

from agentdrive import AsyncDrive, MergeConflictError

AGENTS = {  # a shell command stands for each agent
    "price": "sed -i s/10/12/ price.txt",
    "readme": "echo '# Shop' >README.md",
    "discount": "sed -i s/10/8/ price.txt",
}


async def run_agent(project: AsyncDrive, name: str, command: str) -> AsyncDrive:
    fork = await project.fork(name)
    await fork.run(command)
    return fork


async def main() -> None:
    async with await AsyncDrive.temporary("shop") as project:
        await project.run("echo 10 >price.txt")
        forks = await asyncio.gather(*(run_agent(project, *agent) for agent in AGENTS.items()))
        for fork in forks:
            print(await fork.patch())
            try:
                await fork.merge()
            except MergeConflictError as error:
                print(fork.name, "was not merged:", *(c.path for c in error.conflicts))

        await project.undo(forks[0])
        print("after the undo:", (await project.run("cat price.txt README.md")).stdout)


asyncio.run(main())
