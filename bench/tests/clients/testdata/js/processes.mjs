import { SandboxInstance } from "@blaxel/core";
import { assert, equal, refused, until } from "./cases.mjs";

const server = (port) => `python3 -m http.server ${port}`;

const ended = (one, name) => one.red.process.wait(name, { maxWait: 30_000, interval: 50 });

export const processes = (one) => [
  ["process/exec", async () => {
    const sandbox = await SandboxInstance.get("js-red");
    const p = await sandbox.process.exec({ command: "echo 'a line'" });
    assert(p.pid && p.name, JSON.stringify(p));
  }],
  ["process/working-directory", async () => {
    const p = await one.red.process.exec({ workingDir: "/usr/share", command: "pwd", waitForCompletion: true });
    equal(p.logs, "/usr/share\n", "output");
  }],
  ["process/name", async () => {
    await one.red.process.exec({ name: "greeter", command: "echo hello; echo trouble >&2" });
    equal((await one.red.process.get("greeter")).name, "greeter", "the name");
  }],
  ["process/status", async () => {
    await ended(one, "greeter");
    const p = await one.red.process.get("greeter");
    equal([p.status, p.exitCode], ["completed", 0], "how it ended");
    const bad = await one.red.process.exec({ command: "exit 3", waitForCompletion: true });
    equal([bad.status, bad.exitCode], ["failed", 3], "how a bad one ended");
  }],
  ["process/kill", async () => {
    await one.red.process.exec({ name: "sleeper", command: "sleep 600" });
    await one.red.process.kill("sleeper");
    await ended(one, "sleeper");
    equal((await one.red.process.get("sleeper")).status, "killed", "its status");
  }],
  ["process/wait-for-completion", async () => {
    const p = await one.red.process.exec({ name: "build", command: "echo built; echo warned >&2", waitForCompletion: true, timeout: 60 });
    equal(p.status, "completed", "its status");
    assert(p.logs.includes("built") && p.logs.includes("warned"), p.logs);
  }],
  ["process/wait", async () => {
    await one.red.process.exec({ name: "task", command: "sleep 0.3; echo over" });
    equal((await ended(one, "task")).status, "completed", "its status");
  }],
  ["process/wait-for-ports", async () => {
    await one.red.process.exec({ name: "dev", command: `${server(3000)} &`, workingDir: "/srv/app", waitForPorts: [3000] });
    const p = await one.red.process.exec({ command: "curl -s localhost:3000/index.html", waitForCompletion: true });
    equal(p.logs, "<p>", "what the server says");
  }],
  ["process/restart-on-failure", async () => {
    const command = "echo x >>/tmp/tries; [ $(wc -l </tmp/tries) -ge 3 ]";
    await one.red.process.exec({ name: "stubborn", command, restartOnFailure: true, maxRestarts: 5 });
    const p = await until("the third try", async () => {
      const now = await one.red.process.get("stubborn");
      return now.status === "completed" && now;
    });
    equal(p.restartCount, 2, "restarts");
  }],
  ["process/keep-alive", async () => {
    await one.red.process.exec({ name: "awake", command: server(3100), keepAlive: true, timeout: 3600, waitForPorts: [3100] });
    const p = await one.red.process.get("awake");
    equal([p.status, p.keepAlive], ["running", true], "the process");
  }],
  ["process/keep-alive-several", async () => {
    await one.red.process.exec({ name: "worker", command: "sleep 600", keepAlive: true, timeout: 3600 });
    const awake = (await one.red.process.list()).filter((p) => p.keepAlive && p.status === "running").map((p) => p.name);
    equal(awake.sort(), ["awake", "worker"], "processes that keep the sandbox awake");
    for (const name of awake) await one.red.process.kill(name);
  }],
  ["logs/of-execution", async () => {
    const p = await one.red.process.exec({ name: "said", command: "echo 'a line'", waitForCompletion: true });
    equal(p.logs, "a line\n", "logs");
  }],
  ["logs/stdout", async () => equal(await one.red.process.logs("greeter", "stdout"), "hello\n", "output")],
  ["logs/stderr", async () => equal(await one.red.process.logs("greeter", "stderr"), "trouble\n", "errors")],
  ["logs/all", async () => { // in the order of arrival, which nobody promises for two streams
    const lines = (await one.red.process.logs("greeter", "all")).split("\n");
    equal(lines.sort(), ["", "hello", "trouble"], "both");
  }],
  ["logs/callback", async () => {
    const lines = [];
    const command = "echo first; sleep 0.2; echo second; sleep 0.2; echo third";
    await one.red.process.exec({ name: "talker", command, waitForCompletion: true, onLog: (l) => lines.push(l) });
    equal(lines.join("").replaceAll("\n", ""), "firstsecondthird", "lines");
  }],
  ["logs/stream", async () => {
    const [all, out, err] = [[], [], []];
    await one.red.process.exec({ name: "counter", command: "for i in 1 2 3; do echo out $i; sleep 0.1; done; echo bad >&2" });
    const stream = one.red.process.streamLogs("counter", {
      onLog: (l) => all.push(l), onStdout: (l) => out.push(l), onStderr: (l) => err.push(l),
    });
    await ended(one, "counter");
    await until("four lines", () => all.length >= 4);
    stream.close();
    equal([out, err], [["out 1", "out 2", "out 3"], ["bad"]], "lines");
    await refused(() => one.red.process.get("nobody"), "getting what never ran");
  }],
];
