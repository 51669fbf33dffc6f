import { readFileSync } from "node:fs";
import { assert, equal, refused, until } from "./cases.mjs";

const bytes = Buffer.from(Array.from({ length: 70_000 }, (_, i) => (i * 7) % 256));

// watched returns the events of a watch, once touch("last") has caused a wanted event.
// The client does not tell when the watch starts, so touch runs until any event comes.
// The watch can start in the middle of such a call, and report WRITE without CREATE.
async function watched(one, where, options, touch, wanted = () => true) {
  const events = [];
  const handle = one.red.fs.watch(where, (e) => events.push(e), options);
  try {
    let n = 0;
    await until("the start of the watch", async () => {
      if (!events.length) await touch(n++);
      return events.length > 0;
    });
    await touch("last");
    await until("an event", async () => events.some((e) => e.name.endsWith("last") && wanted(e)));
  } finally {
    handle.close();
  }
  return events;
}

export const files = (one) => [
  ["fs/mkdir", async () => {
    await one.red.fs.mkdir("/srv/app/uploads");
    equal((await one.red.fs.ls("/srv/app/uploads")).files, [], "files");
  }],
  ["fs/write", () => one.red.fs.write("/srv/app/config.json", '{"a":1}')],
  ["fs/read", async () => equal(await one.red.fs.read("/srv/app/config.json"), '{"a":1}', "the file")],
  ["fs/write-tree", async () => {
    const tree = [
      { path: "src/main.js", content: "run();" }, { path: "docs/guide.md", content: "An agentic guide\nline two" },
      { path: "index.html", content: "<p>" },
    ];
    await one.red.fs.writeTree(tree, "/srv/app");
    for (const f of tree) equal(await one.red.fs.read(`/srv/app/${f.path}`), f.content, f.path);
  }],
  ["fs/ls", async () => {
    const { subdirectories, files } = await one.red.fs.ls("/srv/app");
    equal(subdirectories.map((d) => d.name).sort(), ["docs", "src", "uploads"], "directories");
    equal(files.map((f) => f.name).sort(), ["config.json", "index.html"], "files");
  }],
  ["fs/find", async () => {
    const found = await one.red.fs.find("/srv/app", { type: "file", patterns: ["*.md", "*.html"], maxResults: 1000 });
    equal(found.matches.map((m) => m.path).sort(), ["docs/guide.md", "index.html"], "matches");
  }],
  ["fs/grep", async () => {
    const options = { caseSensitive: true, contextLines: 2, maxResults: 5, filePattern: "*.md", excludeDirs: ["src"] };
    const found = await one.red.fs.grep("agentic", "/srv/app", options);
    equal(found.matches.map((m) => [m.line, m.text]), [[1, "An agentic guide"]], "matches");
  }],
  ["fs/write-binary", () => one.red.fs.writeBinary("/srv/app/assets/image.bin", bytes)],
  ["fs/read-binary", async () => {
    const blob = await one.red.fs.readBinary("/srv/app/assets/image.bin");
    assert(bytes.equals(Buffer.from(await blob.arrayBuffer())), "other bytes");
  }],
  ["fs/download", async () => {
    await one.red.fs.download("/srv/app/assets/image.bin", "image.bin"); // the directory goes after the test
    assert(bytes.equals(readFileSync("image.bin")), "other bytes");
  }],
  ["fs/copy", async () => {
    await one.red.fs.cp("/srv/app/config.json", "/srv/app/config.backup.json");
    equal(await one.red.fs.read("/srv/app/config.backup.json"), '{"a":1}', "the copy");
  }],
  ["fs/remove", async () => {
    await one.red.fs.rm("/srv/app/config.json");
    await refused(() => one.red.fs.read("/srv/app/config.json"), "reading a removed file");
  }],
  ["fs/watch", async () => {
    const touch = (n) => one.red.fs.write(`/srv/app/seen${n}`, "text");
    const events = await watched(one, "/srv/app", { withContent: true }, touch, (e) => e.content === "text");
    const e = events.find((e) => e.name === "seenlast");
    assert(e.op === "CREATE" && e.path === "/srv/app", JSON.stringify(e));
  }],
  ["fs/watch-subdirectories", async () => {
    const [e] = await watched(one, "/srv/app/**", {}, (n) => one.red.fs.write(`/srv/app/src/deep${n}`, ""));
    assert(e.path === "/srv/app/src", JSON.stringify(e));
  }],
  ["fs/watch-ignore", async () => {
    const events = await watched(one, "/srv/app/**", { ignore: ["/srv/app/docs", "/srv/app/src/no.txt"] }, async (n) => {
      await one.red.fs.write(`/srv/app/docs/no${n}`, "");
      await one.red.fs.write("/srv/app/src/no.txt", `${n}`);
      await one.red.fs.write(`/srv/app/src/yes${n}`, "");
    });
    assert(events.every((e) => e.name.startsWith("yes")), JSON.stringify(events));
  }],
];
