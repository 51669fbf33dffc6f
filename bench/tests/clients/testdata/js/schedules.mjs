import { equal, until } from "./cases.mjs";

export const schedules = (one) => [
  ["schedules", async () => {
    const { schedules, process } = one.red;
    const daily = await schedules.create({ type: "cron", value: "0 8 1 1 *", input: { command: "true" } });
    await schedules.create({ type: "sleep", value: "1s", input: { command: "echo $WORD", name: "scheduled", env: { WORD: "woke" } } });
    const execution = await until("an execution", async () => (await schedules.executions()).data[0]);
    equal([execution.statusCode, execution.processName], [200, "scheduled"], "execution");
    equal((await process.wait("scheduled", { interval: 100 })).logs, "woke\n", "output");
    await schedules.update(daily.id, { ...daily, value: "0 9 1 1 *" });
    equal((await schedules.list({ type: "cron" })).data.map((s) => s.value), ["0 9 1 1 *"], "cron schedules");
    await schedules.delete(daily.id);
  }],
];
