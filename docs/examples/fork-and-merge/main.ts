// Gives each agent a fork of a project, then reviews, merges and undoes their work.

import { Drive, MergeConflictError } from "agentdrive";

await using project = await Drive.temporary("shop");
await project.run("echo 10 >price.txt");

async function runAgent(name: string, command: string): Promise<Drive> {
  const fork = await project.fork(name);
  await fork.run(command);
  return fork;
}

const forks = await Promise.all([ // a shell command stands for each agent
  runAgent("price", "sed -i s/10/12/ price.txt"),
  runAgent("readme", "echo '# Shop' >README.md"),
  runAgent("discount", "sed -i s/10/8/ price.txt"),
]);
for (const fork of forks) {
  console.log(await fork.patch());
  try {
    await fork.merge();
  } catch (error) {
    if (!(error instanceof MergeConflictError)) throw error;
    console.log(fork.name, "was not merged:", ...error.conflicts.map((c) => c.path));
  }
}

await project.undo(forks[0]);
console.log("after the undo:", (await project.run("cat price.txt README.md")).stdout);
