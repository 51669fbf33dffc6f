from blaxel.core import SandboxInstance
from cases import equal, refused, until

SERVER = "python3 -m http.server "


def processes(one):
    async def run(command, **more):
        return await one["red"].process.exec({"command": command, **more})

    async def ended(name):
        return await one["red"].process.wait(name, max_wait=30_000, interval=50)

    async def execute():
        sandbox = await SandboxInstance.get("py-red")
        process = await sandbox.process.exec({"command": "echo 'a line'"})
        assert process.pid and process.name, process

    async def working_directory():
        p = await run("pwd", working_dir="/usr/share", wait_for_completion=True)
        equal(p.logs, "/usr/share\n", "output")

    async def name():
        await run("echo hello; echo trouble >&2", name="greeter")
        equal((await one["red"].process.get("greeter")).name, "greeter", "the name")

    async def status():
        await ended("greeter")
        p = await one["red"].process.get("greeter")
        equal((p.status, p.exit_code), ("completed", 0), "how it ended")
        p = await run("exit 3", wait_for_completion=True)
        equal((p.status, p.exit_code), ("failed", 3), "how a bad one ended")

    async def kill():
        await run("sleep 600", name="sleeper")
        await one["red"].process.kill("sleeper")
        equal((await ended("sleeper")).status, "killed", "its status")

    async def wait_for_completion():
        p = await run("echo built; echo warned >&2", name="build", wait_for_completion=True, timeout=60)
        assert p.status == "completed" and "built" in p.logs and "warned" in p.logs, p

    async def wait():
        await run("sleep 0.3; echo over", name="task")
        equal((await ended("task")).status, "completed", "its status")

    async def wait_for_ports():
        await run(f"{SERVER} 3000 &", name="dev", working_dir="/srv/app", wait_for_ports=[3000])
        p = await run("curl -s localhost:3000/index.html", wait_for_completion=True)
        equal(p.logs, "<p>", "what the server says")

    async def restart_on_failure():
        command = "echo x >>/tmp/tries; [ $(wc -l </tmp/tries) -ge 3 ]"
        await run(command, name="stubborn", restart_on_failure=True, max_restarts=5)

        async def third():
            p = await one["red"].process.get("stubborn")
            return p if p.status == "completed" else None

        equal((await until("the third try", third)).restart_count, 2, "restarts")

    async def keep_alive():
        await run(SERVER + "3100", name="awake", keep_alive=True, timeout=3600, wait_for_ports=[3100])
        p = await one["red"].process.get("awake")
        equal((p.status, p.keep_alive), ("running", True), "the process")

    async def keep_alive_several():
        await run("sleep 600", name="worker", keep_alive=True, timeout=3600)
        running = [p for p in await one["red"].process.list() if p.status == "running"]
        awake = sorted(p.name for p in running if p.keep_alive)
        equal(awake, ["awake", "worker"], "processes that keep the sandbox awake")
        for process in awake:
            await one["red"].process.kill(process)

    async def of_execution():
        p = await run("echo 'a line'", name="said", wait_for_completion=True)
        equal(p.logs, "a line\n", "logs")

    async def kept(kind, want):
        equal(await one["red"].process.logs("greeter", kind), want, kind)

    async def both():  # in the order of arrival, which nobody promises for two streams
        lines = (await one["red"].process.logs("greeter", "all")).splitlines()
        equal(sorted(lines), ["hello", "trouble"], "both")

    async def callback():
        lines = []
        command = "echo first; sleep 0.2; echo second; sleep 0.2; echo third"
        await run(command, name="talker", wait_for_completion=True, on_log=lines.append)
        equal("".join(lines).replace("\n", ""), "firstsecondthird", "lines")

    async def stream():
        every, out, err = [], [], []
        await run("for i in 1 2 3; do echo out $i; sleep 0.1; done; echo bad >&2", name="counter")
        handle = one["red"].process.stream_logs(
            "counter", {"on_log": every.append, "on_stdout": out.append, "on_stderr": err.append}
        )
        await ended("counter")

        async def complete():
            return len(every) >= 4

        await until("four lines", complete)
        handle["close"]()
        equal((out, err), (["out 1", "out 2", "out 3"], ["bad"]), "lines")
        await refused(one["red"].process.get("nobody"), "getting what never ran")

    return [
        ("process/exec", execute),
        ("process/working-directory", working_directory),
        ("process/name", name),
        ("process/status", status),
        ("process/kill", kill),
        ("process/wait-for-completion", wait_for_completion),
        ("process/wait", wait),
        ("process/wait-for-ports", wait_for_ports),
        ("process/restart-on-failure", restart_on_failure),
        ("process/keep-alive", keep_alive),
        ("process/keep-alive-several", keep_alive_several),
        ("logs/of-execution", of_execution),
        ("logs/stdout", lambda: kept("stdout", "hello\n")),
        ("logs/stderr", lambda: kept("stderr", "trouble\n")),
        ("logs/all", both),
        ("logs/callback", callback),
        ("logs/stream", stream),
    ]
