"""Checks that a command in `agentdrive try` gets its terminal and its signals as it would without."""

import os
import pty
import signal
import subprocess
import sys

TRY = ["agentdrive", "try", "--name", "signals", "--"]

# Prints each signal, and ends at SIGUSR2. That is sent last and to `try` alone, so it follows any duplicate.
LISTENER = """
import os, signal
wanted = {signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2}
signal.pthread_sigmask(signal.SIG_BLOCK, wanted)
print("ready", os.isatty(0) and os.tcgetpgrp(0) == os.getpgrp(), flush=True)
while (sig := signal.sigwait(wanted)) != signal.SIGUSR2:
    print("got", signal.Signals(sig).name, flush=True)
print("done", flush=True)
"""


def check_each_signal_arrives_once() -> None:
    for send, name in (
        (lambda _, terminal: os.write(terminal, b"\x03"), "SIGINT"),
        (lambda _, terminal: os.write(terminal, b"\x1c"), "SIGQUIT"),
        (lambda pid, _: os.kill(pid, signal.SIGINT), "SIGINT"),
        (lambda pid, _: os.killpg(pid, signal.SIGTERM), "SIGTERM"),
        (lambda pid, _: os.kill(pid, signal.SIGHUP), "SIGHUP"),
    ):
        pid, terminal = pty.fork()
        if pid == 0:
            os.execvp(TRY[0], [*TRY, sys.executable, "-c", LISTENER])
        with open(terminal, errors="replace") as screen:
            lines = (line.strip() for line in screen)
            assert next(line for line in lines if "ready" in line).endswith("ready True")
            send(pid, terminal)
            assert next(lines).endswith("got " + name)
            os.kill(pid, signal.SIGUSR2)
            assert (line := next(lines)) == "done", line
            assert os.waitpid(pid, 0)[1] == 0


def check_endings() -> None:
    assert subprocess.call([*TRY, "sh", "-c", "echo work >ended; kill -INT $$"]) == -signal.SIGINT
    subprocess.run(["git", "cat-file", "-e", "agentdrive/shop-signals:ended"], check=True)
    assert subprocess.call([*TRY, "sh", "-c", "ulimit -c 0; kill -SEGV $$"]) == 128 + signal.SIGSEGV
    subprocess.run(["nohup", *TRY, "sh", "-c", "kill -HUP $$"], check=True)


signal.alarm(300)
signal.signal(signal.SIGINT, signal.SIG_DFL)  # the test itself may be a background job
signal.signal(signal.SIGQUIT, signal.SIG_DFL)
check_each_signal_arrives_once()
check_endings()
