// The cases of TestConsole and TestConsoleShort.

import { spawn } from "node:child_process";
import { randomBytes } from "node:crypto";
import fs from "node:fs";
import { assert, equal, refused, run, until } from "./cases.mjs";
import { api, browser, checked, cli, click, closed, examples, fill, logIn, mount, open, page, part, sandboxCount, see, sh, shot, submit, texts } from "./driver.mjs";

const markup = "<img src=x onerror=injected=1><b>bold";
const rows = () => texts("tbody td:first-child");

const start = ["start", async () => {
  await open("/");
  await page.evaluate("localStorage.setItem('agentdrive.allPages', true)"); // earlier parts decide which pages are in use
  await logIn();
  await see("Servers");
}];

// during runs a shell loop on the mount for as long as body takes.
async function during(script, body) {
  const loop = spawn("bash", ["-c", `while [ -z "$stop" ]; do trap stop=1 TERM; ${script}; done`], { cwd: mount, stdio: "ignore" });
  const ended = new Promise((resolve) => loop.on("exit", resolve));
  await body().finally(() => loop.kill() && ended);
}

const storage = [
  ["login", async () => {
    await open("/");
    await logIn("bl_wrong");
    await see("invalid or expired credentials");
    await shot("login");
    await logIn();
    await see("Healthy");
    await see(part === "short" ? "2 of 2 up" : "6 of 6 up");
    await page.reload();
    await see("Healthy");
  }],
  ["menu", async () => {
    const menu = (...optional) => {
      const wanted = ["Cluster", "Drives", "Volumes", "Sandboxes", ...optional, "API keys"].join();
      return until(`the menu ${wanted}`, async () => (await texts("aside a")).join() === wanted);
    };
    await menu();
    await open("/policies");
    await menu("Policies");
    await click("New token limit");
    await submit({ name: "first", total: "500" });
    await closed();
    await open("/drives");
    await see("Drives", "h1");
    await menu("Policies");
    await page.reload();
    await menu("Policies");
    await api("DELETE", "/policies/first");
    await click("Show all pages");
    await page.reload();
    await menu("Agents", "Functions", "Jobs", "Models", "Policies", "Metrics", "Traces");
    await click("Hide unused pages");
    await menu();
  }],
  ["empty-pages", async () => {
    await click("Show all pages");
    for (const title of ["Volumes", "Sandboxes", "Agents", "Functions", "Jobs", "Models", "Policies", "Traces"]) {
      await click(title, "aside");
      await see(`No ${title.toLowerCase()} yet`);
    }
    await shot("empty");
    for (const [route, text] of [["/drives/missing", "drive missing not found"], ["/constructor", "no such page"], ["/drives/work/files?path=nowhere", "does not exist"]]) {
      await open(route);
      await see(text);
    }
  }],
  ["link-of-bl", async () => {
    await api("POST", "/workspaces", { name: "linked" });
    for (const workspace of ["linked", "default"]) {
      await page.goto(`${process.env.BL_APP_URL}/${workspace}/global-agentic-network/agent/missing`);
      await see("agent missing not found");
      equal(await page.$eval(".account select", (select) => select.value), workspace, "workspace");
    }
  }],
  ["hostile-names", async () => {
    const names = [markup, "a b+c%2F&d=#?\"'", "line\nbreak", "gpj.\u202eexe", "日本語", "x".repeat(255), Buffer.from([0x62, 0xff, 0xfe]), "__proto__"];
    const shown = [markup, names[1], "line\\nbreak", "gpj.\\u202eexe", "日本語", names[5], "b\ufffd\ufffd", "__proto__"];
    const join = (...parts) => Buffer.concat(parts.flatMap((p) => [Buffer.from("/"), Buffer.from(p)]));
    for (const [i, name] of names.entries()) {
      fs.mkdirSync(join(mount, "odd", name), { recursive: true });
      fs.writeFileSync(join(mount, "odd", name, name), `<script>injected=1</script>${markup} ${i}`);
    }
    await sh(`ln -s '/etc/${markup}' odd/link; mkfifo odd/pipe; : >odd/empty; printf '\\xff\\xfeh\\0i\\0' >odd/utf16`);
    await open("/drives/work/files");
    await click("odd");
    await see(`→ /etc/${markup}`);
    await shot("files");
    for (const [i, name] of shown.entries()) {
      await click(name, "table");
      await see("1–1 of 1");
      await click(name, "table");
      await see(`<script>injected=1</script>${markup} ${i}`, "pre");
      await click("odd", ".crumbs");
    }
    await click("utf16");
    await see(/^hi$/, "pre");
    for (const [query, text] of [["file=odd/empty", "file is empty"], ["file=odd/link", "is a symbolic link to"], ["path=odd/link/x", "symbolic link"], ["path=../../odd", "utf16"]]) {
      await open(`/drives/work/files?${query}`);
      await see(text);
    }
  }],
  ["change-files", async () => {
    const name = "a b+%2F&#.html", script = "<script>injected=1</script>", data = randomBytes(5 << 20), dir = `${mount}/inbox`;
    fs.writeFileSync(name, script);
    fs.writeFileSync("large", data);
    await sh("mkdir -p inbox/sub; cd inbox; chown 7:8 .; echo old >large; chmod 700 large; ln -s sub link; touch $'b\\xff'");
    await open("/drives/work/files?path=inbox");
    await click("Upload");
    await (await page.waitForSelector("dialog [type=file]")).uploadFile(name, "large");
    await submit();
    await see('"/inbox/large" already exists');
    await shot("upload");
    equal(fs.readFileSync(`${dir}/large`, "utf8"), "old\n");
    await page.select("dialog select", "Replace");
    await submit();
    await closed();
    assert(fs.readFileSync(`${dir}/large`).equals(data), "the upload differs");
    equal([fs.statSync(`${dir}/large`).mode & 0o777, fs.statSync(`${dir}/${name}`).uid], [0o700, 7]);
    await click(name, "table");
    await see(script, "pre");
    await click("inbox", ".crumbs");

    await click(`Rename ${name}`);
    for (const [to, text] of [["large", "already exists"], ["../x", 'no ".."'], ["link/x", "not followed"], ["none/x", "does not exist"], ["sub/", "end in a file name"]]) {
      await submit({ to });
      await see(text, "dialog");
    }
    await submit({ to: "/inbox/sub/moved" });
    await closed();
    equal(fs.readFileSync(`${dir}/sub/moved`, "utf8"), script);
    for (const [status, method, route] of [
      [409, "PUT", "content?path=inbox/sub&replace=true"], [400, "PUT", "content?path=/"], [400, "PUT", "content?path=x&replace=yes"],
      [409, "DELETE", "files?path=inbox/sub"], [404, "DELETE", "files?path=none"], [400, "POST", "rename?path=inbox&to=inbox/sub/x"],
    ]) equal([route, await api(method, `/drives/work/${route}`).catch((e) => parseInt(e.message))], [route, status]);

    for (const [i, what] of ["file link", "file b\ufffd", "directory sub"].entries()) {
      await see(`of ${4 - i}`, ".pager");
      await click(`Delete ${what}`);
      await submit();
      await closed();
    }
    equal(fs.readdirSync(dir), ["large"]);
  }],
  ["download", async () => {
    const data = randomBytes(9 << 20), saved = `${process.cwd()}/data.bin`;
    fs.writeFileSync(`${mount}/data.bin`, data);
    await (await browser.target().createCDPSession()).send("Browser.setDownloadBehavior", { behavior: "allow", downloadPath: process.cwd() });
    await open("/drives/work/files?file=data.bin");
    await see("Binary file");
    await click("Download");
    await until("the download", () => fs.existsSync(saved) && fs.readFileSync(saved).equals(data));
    const version = async () => (await api("GET", "/drives/work/content?path=data.bin&length=1")).version;
    const before = await version();
    await sh("printf x | dd of=data.bin conv=notrunc status=none");
    assert(before !== await version(), "the version does not follow a write");
  }],
  ["throughput-and-mounts", async () => {
    await cli("sandbox", "create", "reader", "--memory", "256", "--drive", "work=/mnt/work");
    await open("/drives/work");
    await see("sandbox/reader:/mnt/work");
    await see(mount);
    equal((await rows()).length, 2, "mounts");
    assert((await cli("top", "work", "--once")).includes("sandbox/reader:/mnt/work"), "top does not name the sandbox");
    await during("dd if=/dev/urandom of=stream bs=1M count=$((4 + RANDOM % 12)) conv=fsync; sleep 0.4", async () => {
      await see(/Write\s+[\d.]+ MiB\/s/, ".stat");
      await see(/Operations\s+[1-9]\d*\/s/, ".stat");
      await Promise.all([see(/Read\s+[\d.]+ MiB\/s/, ".stat"), cli("sandbox", "exec", "reader", "for n in $(seq 20); do cat /mnt/work/stream /mnt/work/data.bin >/dev/null; sleep 0.5; done")]);
      await shot("drive");
      await click("Cluster");
      await see(/Write\W*[\d.]+ MiB\/s/, ".plot");
      await shot("cluster");
    });
    await cli("sandbox", "delete", "reader");
  }],
  ["repair", async () => {
    await open("/cluster");
    const { pid } = JSON.parse(await cli("status", "--json")).servers.at(-1);
    process.kill(pid, "SIGSTOP");
    try {
      await sh("dd if=/dev/urandom of=degraded bs=1M count=16 conv=fsync");
      await see("chunkserver 3 does not answer");
      await see(/Repair\s+[\d.]+ MiB left/);
      await see("Degraded");
      await shot("degraded");
    } finally {
      process.kill(pid, "SIGCONT");
    }
    await see("Healthy");
    await see(/Repair\s+Idle/);
  }],
  ["drive-life", async () => {
    await click("Drives", "aside");
    await click("New drive");
    await submit({ name: markup });
    await see("is not a valid drive name", "dialog");
    await shot("dialog");
    await submit({ name: "scratch", size: "2" });
    await see("of 2 GiB");
    await click("Set quota");
    await submit({ size: "3" });
    await see("of 3 GiB");
    await api("PUT", "/drives/scratch", { metadata: { labels: { team: markup } } });
    await click("Drives", "aside");
    await see("0 B of 3 GiB");
    await shot("drives");
    await click("scratch");
    await click("Delete");
    await submit({ name: "work" });
    await see("not the drive's name");
    await submit({ name: "scratch" });
    await see("1–1 of 1");
  }],
  ["snapshots", async () => {
    const finish = async (text) => {
      await submit();
      await see(text, "dialog");
      await click("Done");
      await closed();
    };
    const create = async (button, values) => {
      await click(button);
      await submit(values);
      await closed();
    };
    await sh("mkdir src; seq 9 >src/list; echo old >src/old; echo gone >src/gone");
    await open("/drives/work/changes");
    await see("Nothing to compare with");
    await click("Snapshots");
    await create("New snapshot", { name: "v1" });
    await create("Fork: v1", { name: "attempt" });
    await create("Set schedule", { every: "8760h", keep: "3" });
    await see(/Every 8760h\s+Keeps 3/);
    await shot("snapshots");
    await create("Set schedule", { every: "" });
    await see(/Schedule\s+Off/);

    await cli("sandbox", "create", "editor", "--memory", "256", "--drive", "attempt/src=/src");
    await cli("sandbox", "exec", "editor", `cd /src; sed -i s/5/five/ list; mv old new; rm gone; head -c 9 /dev/zero >'a&b #'; echo '${markup}\u202e' >'${markup}'`);
    await cli("sandbox", "delete", "editor");
    await sh(`echo ours >'src/${markup}'`);
    await click("Changes: attempt");
    await see("/src/old → /src/new");
    equal(await texts(".change .badge"), ["added", "added", "removed", "modified", "renamed"], "the changes");
    await page.click(".change:not([open]) summary"); // the rename
    for (const text of [`+${markup}\\u202e`, "not a UTF-8 text file", "-gone", /-5\n\+five/, "No lines have changed"]) await see(text, ".change");
    await shot("changes");
    await click("Merge");
    await submit();
    await see(`/src/${markup} added in work, added in attempt`, "dialog");
    await see(/Changed in work[^]*\+ours/, ".sides .card");
    await see(`+${markup}\\u202e`, ".sides .card:last-child");
    equal(await page.$("dialog img, dialog b"), null, "markup in the conflict");
    await shot("conflicts");
    await page.select("dialog select", "Keep the version of work");
    await finish("In work:");
    await see("No changes");
    equal((await sh(`cat src/new 'src/${markup}'`)).stdout, "old\nours\n", "the merged files");

    await click("Snapshots");
    await click("work", "table");
    await see("work", "h1");
    await click("Snapshots");
    await page.setViewport({ width: 380, height: 760 });
    await see("Snapshot v1");
    await shot("narrow-snapshots");
    await click("Changes since: v1");
    await see("/src/gone");
    await shot("narrow-changes");
    equal(await page.evaluate("document.documentElement.scrollWidth"), 380, "the width");
    await page.setViewport({ width: 1280, height: 860 });
    await fill("[type=search]", "src/list");
    await until("one change", async () => (await texts(".change code")).join() === "/src/list");
    await page.select("[name=from]", "attempt");
    await see("No changes");
    await click("Snapshots");
    await click("Roll back: v1");
    await finish("In work:");
    equal(fs.readdirSync(`${mount}/src`).sort(), ["gone", "list", "old"], "the files after the rollback");
    await create("Delete snapshot v1");
    await until("the snapshot is gone", async () => !(await rows()).includes("Snapshot v1"));
    await cli("drive", "delete", "attempt");
  }],
  ["merge-options", async () => {
    const check = (name) => page.click(`dialog [name=${name}]`);
    const done = async (...wanted) => {
      await submit();
      for (const text of wanted) await see(text, "dialog");
      await click("Done");
      await closed();
    };
    const fork = `${mount}-rival`, commit = "git -c user.name=t -c user.email=t@localhost commit -q --allow-empty -m";
    await sh(`mkdir both; cd both; echo base | tee a b db >.gitignore; git init -qb main; ${commit} base`);
    await cli("drive", "fork", "work", "rival");
    await cli("mount", "rival", fork);
    await sh(`cd both; echo parent | tee a b >db; ${commit} parent`);
    await sh(`cd ${fork}/both; echo fork | tee a b base >run.log; echo N38Gggo= | base64 -d >db-wal; ${commit} fork`); // the first bytes of a WAL
    await open("/drives/rival/changes");
    const listed = (wanted) => until(`the changes ${wanted}`, async () => (await texts(".change code")).filter((p) => p !== "/both/.git/").join(" ") === wanted);
    await listed("/both/a /both/b /both/db-wal /both/run.log /both/base"); // the ignored file comes last
    await page.type("textarea[name=exclude]", "*.log\n/both/a");
    await listed("/both/b /both/db-wal /both/base");
    await page.click("[name=gitignore]");
    await listed("/both/b /both/db-wal");
    await shot("changes-excluded");
    await click("Merge");
    await see("Leave out", "dialog");
    equal(await page.$eval("dialog form", (f) => [f.exclude.value, f.gitignore.checked]), ["*.log\n/both/a", true], "the merge's exclusions");
    await click("Close", "dialog");
    await closed();
    await open("/drives/rival/history"); // a link of an earlier release to the Snapshots tab
    await page.setViewport({ width: 1280, height: 800 });
    await click("Merge: rival");
    await submit({ exclude: "*.log\n" });
    await see("3 conflicts", "dialog");
    await see("+parent", ".conflict .patch");
    await see("in a file that belongs to it", ".conflict");
    await shot("conflict-800");
    const covered = await page.$$eval("dialog :is(h2, .alert, .patch > div, button)", (all) => all.filter((e) => {
      const { left, right, bottom } = e.getBoundingClientRect();
      return !e.contains(document.elementFromPoint((left + right) / 2, bottom - 2));
    }).map((e) => e.textContent));
    equal(covered, [], "what needs scrolling");
    await page.setViewport({ width: 1280, height: 860 });
    await page.click(".options > summary");
    await see(/\/both\/db .* in rival: .*database/, ".conflict");
    await page.$$eval(".conflict > details", (all) => all.forEach((details) => (details.open = true)));
    for (const text of [/Changed in work[^]*both\/a[^]*-base\n\+parent/, /Changed in rival[^]*both\/a[^]*-base\n\+fork/]) await see(text, ".sides .card");
    await see("in a file that belongs to it", ".sides .card:last-child");
    for (const [file, side] of [["a", "ours"], ["b", "theirs"]]) await page.select(`[aria-label="Side for /both/${file}"]`, side);
    await submit({ path: "typo" });
    await see("neither side", "dialog");
    await submit({ path: "" });
    await see("3 conflicts", "dialog");
    equal(await page.$$eval(".conflict select", (all) => all.map((s) => s.value).sort()), ["", "ours", "theirs"], "the choices");
    await page.select('[aria-label="Side for /both/db"]', "ours");
    await check("gitignore");
    await shot("conflict-sides");
    await done("2 left out", "kept as refs/heads/from-rival/main");
    equal((await sh("cd both; cat a b; ls")).stdout, "parent\nfork\na\nb\ndb\n", "the merged files");

    await sh(`echo one >both/b; echo two >${fork}/both/b`);
    for (const preview of [true, false]) {
      await click("Update: rival");
      await check("markers");
      if (preview) await check("dryRun");
      await done(preview ? "Nothing was changed" : "In rival:", "conflict markers in /both/b");
      equal(fs.readFileSync(`${fork}/both/b`, "utf8"), preview ? "two\n" : "<<<<<<< rival\ntwo\n=======\none\n>>>>>>> work\n", "the fork's file");
    }
    await cli("umount", fork);
    await cli("drive", "delete", "rival");
    await sh("rm -r both");
  }],
  ["history", async () => {
    const author = `agent/${markup}`, own = `${mount}-own`, other = `${mount}-other`;
    await cli("drive", "create", "shared");
    fs.writeFileSync(`${own}.token`, await cli("token", "create", "shared", "--labels", `agentdrive/author=${author}`), { mode: 0o600 });
    await cli("mount", "shared", own, "--token-file", `${own}.token`);
    await cli("mount", "shared", other);
    await sh(`cd ${other}; echo base | tee both >'${markup}'`);
    await open("/drives/shared/timeline"); // a link of an earlier release to the History tab
    await see("History", ".tabs [aria-current]");
    await click("Turn on");
    await submit();
    await closed();
    await see("Kept for 7d");
    await sh(`cd ${own}; echo '${markup}' | tee both >'${markup}'; cd ${other}; echo other >both; seq 60 | xargs touch`);
    await click("Show");
    await click("Older");
    await click(author, "table");
    await see(`Changes of ${author}`, "h2");
    await until("only that author", async () => [...new Set(await rows())].join() === author);
    equal(await texts(".change code"), [`/${markup}`, "/both"], "the author's diff");
    await see(`+${markup}`, ".patch");
    await shot("history");
    await click("Undo");
    for (const text of ["Nothing was changed", "1 modified", "1 conflict", "/both", author]) await see(text, "dialog");
    equal(await page.$("dialog :is(img, b)"), null, "markup in the dialog");
    await shot("undo");
    await submit();
    await see("Nothing was undone", "dialog");
    const files = async () => (await sh(`cd ${other}; cat both '${markup}' 60`)).stdout;
    equal(await files(), `other\n${markup}\n`, "the files before the undo");
    await page.select("dialog [name=side]", "Keep the work of others");
    await submit();
    await click("Done");
    await closed();
    equal(await files(), "other\nbase\n", "the files after the undo");
    await click("Redo");
    await see(`Take back undo/${author}?`, "dialog");
    await submit();
    await click("Done");
    await closed();
    equal(await files(), `other\n${markup}\n`, "the files after the redo");
    await fill("[name=by]", `undo/${author}`);
    await click("Show");
    await see(`(undo/${author})`, "td");
    await page.setViewport({ width: 380, height: 760 });
    await shot("narrow-history");
    equal(await page.evaluate("document.documentElement.scrollWidth"), 380, "the width");
    await page.setViewport({ width: 1280, height: 860 });
    for (const dir of [own, other]) await cli("umount", dir);
    await cli("drive", "delete", "shared");
  }],
  ["review", async () => {
    const fork = `${mount}-review`, commit = "git add -A; git -c user.name=t -c user.email=t@localhost commit -qm";
    const packages = process.env.CONSOLE_NODE_MODULES ?? `${import.meta.dirname}/node_modules/ws`; // the variable can name a whole node_modules
    await sh(`mkdir -p app/src; cd app; printf 'node_modules/\\n*.log\\n' >.gitignore; seq 3 >src/main.js; git init -qb main; ${commit} base`);
    await cli("drive", "fork", "work", "feature");
    await cli("drive", "create", "unrelated");
    await cli("drive", "fork", "feature", "experiment", "--ttl", "60h");
    await cli("drive", "set", "feature", "--history", "1d");
    await cli("mount", "feature", fork);
    await sh(`cd ${fork}/app; echo 4 >>src/main.js; echo new >src/util.js; ${commit} work; echo noise >src/run.log; cp -r '${packages}' node_modules; mkdir 'node_modules/${markup}'`);
    await open("/drives");
    await see("fork of feature");
    await see(/Expires[^]*experiment[^]*in [23] days/, "table");
    equal((await texts("tbody td:first-child a")).join(" "), "unrelated work feature experiment", "forks below their parents");
    equal(await texts("tbody .badge"), ["changed", "unchanged"], "the states of the forks");
    await shot("drives-forks");
    await click("feature", "table");
    await see("Fork of work", "header.page");
    await click("Review its changes");
    await see("2 changes in the sources");
    equal(await texts(".change code"), ["/app/src/main.js", "/app/src/util.js", "/app/src/run.log", "/app/.git/", "/app/node_modules/"], "the rows");
    equal(await texts(".patch > .good"), ["+4", "+new"], "the lines without a click");
    await shot("review");
    await page.click(".folded:last-of-type > summary");
    await see(`/app/node_modules/`, ".inside .change");
    await shot("review-unfolded");

    await click("History");
    await (await page.waitForSelector("[name=group]")).click();
    await see("/app/node_modules/", "td");
    equal((await rows()).filter((p) => p !== "/app").sort(), ["/app/.git/", "/app/node_modules/", "/app/src/"], "the groups");
    await shot("log-grouped");
    await click("/app/src/", "table");
    await until("the files of a group", async () => (await rows()).sort().join() === "/app/src/main.js,/app/src/run.log,/app/src/util.js");
    await click("/app/src/util.js", "table");
    await see("CREATE", "td");
    equal([...new Set(await texts("td code"))], ["/app/src/util.js"], "the log of one path");
    await page.click("td a");
    await see("in /app/src/util.js", "h2");
    await see("+new", ".patch");
    await shot("log-path");

    await sh(`cd ${fork}/app; touch .git/hooks/post-rewrite; for i in $(seq 400); do echo $i >src/generated-$i; done`);
    await cli("umount", fork);
    await click("Changes");
    await see("as a hook does: /app/.git/hooks/post-rewrite");
    await see("102 more changes", "h3");
    equal((await texts(".sources .patch")).length, 300, "the files with lines in a large diff");
    await click("Merge");
    await submit();
    await see("In work:", "dialog");
    await see("/app/.git/hooks/post-rewrite", "dialog");
    await click("Done");
    await closed();
    await open("/drives");
    await see("Merged", "tbody .badge");
    await sh(`cd app; test -d 'node_modules/${markup}'; git log --format=%s | grep -qx work`); // the folded directories were merged
    for (const drive of ["experiment", "feature", "unrelated"]) await cli("drive", "delete", drive);
    await sh("rm -r app");
  }],
  ["locks", async () => {
    await open("/drives/work/locks");
    await see("No file is locked");
    const holder = spawn("flock", [`${mount}/${markup}`, "sqlite3", `${mount}/state.db`], { stdio: ["pipe", "ignore", "inherit"] });
    holder.stdin.write("pragma journal_mode=wal; create table t(x);\n");
    await see(`:${mount} has the database open`, "td");
    const waiter = spawn("flock", ["--shared", `${mount}/${markup}`, "true"]);
    const ended = new Promise((resolve) => waiter.on("exit", resolve));
    await see(`flock shared, process ${waiter.pid}`, "td:last-child");
    equal((await rows())[0], `/${markup}`, "the file with a waiter");
    await shot("locks");
    holder.stdin.end();
    await ended;
    await see("No file is locked");
    await sh(`rm state.db '${markup}'`);
  }],
  ["volume-life", async () => {
    await click("Volumes");
    await click("New volume");
    await submit({ name: "disk", size: "16" });
    await closed();
    await click("Grow");
    await submit({ size: "32" });
    await see("32 MiB");
    await shot("volumes");
    await click("Delete");
    await submit({ name: "disk" });
    await see("No volumes yet");
  }],
  ["narrow-window", async () => {
    await page.setViewport({ width: 380, height: 760 });
    await page.emulateMediaFeatures([{ name: "prefers-color-scheme", value: "dark" }]);
    for (const [route, text] of [["/cluster", "Servers"], ["/drives", "work"], ["/drives/work/files?path=odd", "utf16"], ["/keys", "admin"]]) {
      await open(route);
      await see(text, "main");
      await shot(`narrow-${text}`);
      equal(await page.evaluate("document.documentElement.scrollWidth"), 380, `the width of ${route}`);
    }
    await click("Menu");
    await click("Jobs");
    await see("No jobs yet");
    await page.setViewport({ width: 1280, height: 860 });
    await page.emulateMediaFeatures([]);
  }],
  ["outage", async () => {
    await open("/cluster");
    await see("Healthy");
    await page.setOfflineMode(true);
    await see(/unreachable.*out of date/);
    await see("Unknown");
    await page.setOfflineMode(false);
    await see("Healthy");
  }],
  ["keys-and-roles", async () => {
    await click("API keys");
    await click("Add user");
    await submit({ email: "member@example.org" });
    await closed();
    await click("Keys of member@example.org");
    await see("Keys of member@example.org", "h2");
    await click("New key");
    await submit({ name: markup });
    const key = await (await page.waitForSelector("dialog [readonly]")).evaluate((e) => e.value);
    await page.keyboard.press("Escape");
    await see(markup, "table");
    await shot("keys");
    await click("Log out");
    await logIn(key);
    await see("member@example.org (member)");
    await open("/cluster");
    await see("only administrators");
    const usage = await api("GET", "/drives/work/usage", undefined, key);
    equal(usage.mounts.map((m) => [m.host, m.mountPath]), [[null, null]], "a host's mount, for a member");
    await click("API keys");
    await click("Revoke");
    await submit();
    await see("expired or was revoked");
    await api("POST", "/workspaces", { name: "other" });
    await logIn();
    await page.waitForSelector("aside option:nth-child(2)");
    await page.select("aside select", "other");
    await see("No drives yet");
    assert((await refused(() => api("GET", "/drives/work/files?workspace=other"), "another workspace's drive")).includes("404"), "not a 404");
  }],
];

const compute = [
  ["sandbox", async () => {
    await click("Sandboxes");
    await click("New sandbox");
    await submit({ name: "box", memory: "256", ttl: "1h" });
    await see("256 MiB", "dd");
    await click("New preview");
    await submit({ name: "api", port: "8080" });
    await closed();
    await click("Get a link");
    await submit();
    const preview = await browser.newPage();
    equal((await preview.goto(await (await page.waitForSelector("dialog a")).evaluate((a) => a.href))).status(), 200, "the preview");
    await preview.close();
    await click("Done");
    await closed();
    await shot("sandbox");
    await click("Drives", ".tabs");
    await click("Mount a drive");
    await submit({ driveName: "work" });
    await see("/mnt/data", "table");
    await click("Terminal");
    await see(/[#$]/, ".xterm-rows");
    await page.keyboard.type(`kept=$((6*7)); ls --color /; echo '${markup}' é | tee /mnt/data/typed; echo is-$kept\n`);
    await see("is-42", ".xterm-rows");
    await shot("terminal");
    equal(fs.readFileSync(`${mount}/typed`, "utf8"), `${markup} é\n`, "the file");
    await page.reload();
    await see("is-42", ".xterm-rows");
    await page.keyboard.type("exit $kept\n");
    await see("exit code 42");
    await click("Processes");
    await click("Run a command");
    await submit({ command: `echo '${markup}' >&2; sleep 600` });
    await see(markup, "pre");
    await shot("processes");
    await click("Kill");
    await submit();
    await see("Killed");
    await click("Drives", ".tabs");
    await click("Unmount");
    await submit();
    await see("No drives are mounted");
    await click("Delete");
    await submit();
    await see("No sandboxes yet");
    await cli("sandbox", "create", "attempt", "--memory", "256", "--drive-overlay", "work=/app");
    await page.reload();
    await click("attempt");
    await see("work at /app", "dd");
    await cli("sandbox", "delete", "attempt");
  }],
  ["agent", async () => {
    await cli("volume", "create", "counter", "--size", "64MiB");
    await cli("deploy", `${examples}/counter-agent`);
    await api("PUT", "/agents/counter", { spec: { runtime: { envs: [{ name: "RELEASE", value: "2" }] } } });
    await open("/agents/counter/revisions");
    await see(/Active\s+100%[^]*Inactive/);
    await shot("revisions");
    await click("Playground");
    await click("Send");
    await see('"release": 2', "pre");
    await shot("playground");
    await fill("[name=path]", "/../../../../../v0/drives");
    await click("Send");
    await see("must stay below");
    await click("Revisions");
    await click("Canary");
    await submit({ percent: "25" });
    await see("cannot share a volume", "dialog");
    await click("Close");
    await closed();
    await click("Activate", "table");
    await submit();
    await see(/Inactive[^]*Active\s+100%/);
    await click("Playground");
    await click("Send");
    await see('"release": 1', "pre");
    await click("Logs");
    await see("starting release 2", "pre");
    await shot("logs");
    await click("Deactivate");
    await submit();
    await see("Deactivated", ".badge");
  }],
  ["function", async () => {
    await cli("drive", "create", "notes");
    await cli("deploy", `${examples}/mcp-function`);
    await open("/functions/notes/playground");
    await click("Call");
    await see('"content"', "pre");
    await shot("function");
    await api("PUT", "/functions/notes", { spec: { runtime: { memory: 300 } } });
    await click("Revisions");
    await see(/Active\s+100%[^]*Inactive/);
    await click("Canary");
    await submit({ percent: "25" });
    await see(/Active\s+75%[^]*Canary\s+25%/);
  }],
  ["job", async () => {
    await cli("drive", "create", "squares");
    await cli("deploy", `${examples}/squares-job`);
    await click("Jobs");
    await click("squares");
    await click("Run");
    await submit({ tasks: "[" });
    await see("must be JSON");
    await submit({ tasks: '[{"n": 2}, {"n": 3}]' });
    await see(/Succeeded\s+2/, ".stat");
    await see("squared", "pre");
    await shot("job");
    await click("Run");
    await submit({ tasks: JSON.stringify(Array(500).fill({ n: 1 })) });
    await see("1–50 of 500");
    await click("Cancel");
    await submit();
    await see("Cancelled", ".row > .badge");
  }],
];

// An agent calls a model, writes to a drive, and is stopped by its token policy.
const story = [
  start,
  ["model", async () => {
    await click("Models");
    await click("New connection");
    await page.waitForSelector("dialog select");
    await page.select("dialog select", "openai");
    await submit({ name: "provider", apiKey: "provider-key", endpoint: "http://10.77.0.1:8000/v1" });
    await closed();
    await click("New model");
    await submit({ name: "chat", connection: "provider", model: "small" });
    await click("Playground");
    await click("Send");
    await see("Once upon a <b>time", "pre");
    await click("Models", "aside");
    await see("small", "table");
    await shot("models");
  }],
  ["policy-stops-agent", async () => {
    await click("Policies", "aside");
    await click("New token limit");
    await page.waitForSelector("dialog select");
    await page.select("dialog select", "month");
    await submit({ name: "writer-budget", step: "1200", total: "500" }); // no window ends during the test
    await see("500 total tokens per 1200 months");
    await cli("drive", "create", "stories");
    await cli("deploy", `${examples}/writer-agent`);
    await open("/agents/writer/playground");
    for (const count of [1, 2]) {
      await click("Send");
      await until("the story", async () => (await api("GET", "/drives/stories/files")).total === count);
      await see('"file"', "pre");
      await page.waitForSelector("[aria-busy=true]", { hidden: true });
    }
    await click("Send");
    await see("POLICY_VIOLATION", "pre");
    await see("429", ".badge");
  }],
  ["follow", async () => {
    await click("Logs");
    await see(/wrote \w+\.txt[^]*the model refused/, "pre");
    await click("Overview");
    await see(/Requests\s+3\s+1 failed[^]*Tokens\s+600/);
    await shot("agent");
    await click("stories");
    await see(/agent\/writer:\/stories\s+writer/);
    await click("Files");
    await see("1–2 of 2");
    await click((await rows())[0]);
    await see("Once upon a <b>time", "pre");
    await open("/agents/writer/traces");
    await see(/Error[^]*Ok[^]*Ok/, "table");
    await click("POST agents/writer");
    await see(/POST models\/chat[^]*writer-budget/, ".span");
    await shot("trace");
    await click("Metrics");
    await see(/chat model\s+4\s+1\s.*900/, "table");
    await shot("metrics");
    await click("Policies", "aside");
    await click("writer-budget");
    await see(/writer agent\s+Exceeded\s+600 of 500/);
    await shot("policy");
  }],
  ["raise-the-limit", async () => {
    await click("Change limits");
    await submit({ total: "1000" });
    await see(/Within the limit\s+600 of 1,000/);
    await open("/agents/writer/playground");
    await click("Send");
    await see('"file"', "pre");
    await open("/models/chat");
    await click("Set policies");
    await submit({ policies: "writer-budget" });
    await see("writer-budget", "dd");
  }],
  ["hostile-trace", async () => {
    const traceId = "ab".repeat(16), now = BigInt(Date.now()) * 1_000_000n;
    const span = (id, parent) => ({
      traceId, spanId: id.repeat(16), parentSpanId: parent.repeat(16), name: markup + id, startTimeUnixNano: `${now}`, endTimeUnixNano: `${now + 5000n}`,
      status: { code: 2, message: markup }, attributes: [{ key: markup, value: { stringValue: markup } }],
    });
    await api("POST", "/otlp/v1/traces", { resourceSpans: [{ scopeSpans: [{ spans: [span("1", "2"), span("2", "1"), span("3", "3")] }] }] });
    await open(`/traces/${traceId}`);
    await see(`${markup}3`, "summary");
    equal((await texts("summary")).length, 3, "spans whose parents form cycles");
  }],
];

const directory = [
  start,
  ["100000-files", async () => {
    await open("/drives/work/files?path=big");
    await see("1–100 of 100,001");
    equal((await rows()).slice(0, 2), ["zdir", "file-000001"], "the first rows");
    await click("Next");
    await see("101–200 of 100,001");
    equal((await rows())[0], "file-000100", "the second page");
    await page.keyboard.type("/FILE-09999");
    await see("1–10 of 10");
  }],
];

const sandboxes = [
  start,
  ["many-sandboxes", async () => {
    await click("Sandboxes");
    await see(`1–50 of ${sandboxCount}`);
    await shot("sandboxes");
    await click("Next");
    await see("51–");
    await page.keyboard.type("/many-1007");
    await see(/1–1$/, ".pager");
    equal(await rows(), ["many-1007"], "the match");
    await page.keyboard.press("Tab");
    await page.keyboard.press("Tab");
    await page.keyboard.press("Enter");
    await see("many-1007", "h1");
  }],
];

const named = (wanted) => [...storage, ...compute].find(([name]) => name === wanted);
const plot = ["plot", () => page.waitForSelector(".plot canvas")];
const short = [named("login"), plot, ...["menu", "empty-pages", "link-of-bl", "hostile-names", "change-files", "drive-life", "snapshots", "merge-options", "history", "review", "locks", "volume-life", "sandbox", "keys-and-roles"].map(named)];

// Each case of compute is a part of its own, because builds are slow.
const cases = { short, storage, story, directory, sandboxes }[part] ?? [start, named(part)];
const done = await run(cases.map(checked), 300_000);
await browser.close();
process.stdout.write(JSON.stringify({ done }) + "\n");
