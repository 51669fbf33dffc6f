// Runs cases one after the other and tells each as one line of JSON.

const defaultLimit = 60_000; // ms; bounds a failure, nothing is decided by it

const exceptions = JSON.parse(process.env.EXCEPTIONS ?? "{}"); // why the platform cannot run a case, by its name

export function assert(ok, why) {
  if (!ok) throw new Error(why);
}

export function equal(got, want, what) {
  const [g, w] = [JSON.stringify(got), JSON.stringify(want)];
  assert(g === w, `${what}: ${g} instead of ${w}`);
}

// reason of anything that the client throws: errors, or bodies of answers.
export function reason(e) {
  if (e instanceof Error) return [e.message, e.cause?.message, e.stack].filter(Boolean).join("\n");
  return JSON.stringify(e);
}

// refused returns why an action failed; it must.
export async function refused(action, what) {
  try {
    await action();
  } catch (e) {
    return reason(e);
  }
  throw new Error(`${what} did not fail`);
}

// until repeats an attempt until it returns something true.
export async function until(what, attempt) {
  const end = Date.now() + defaultLimit / 2;
  for (;;) {
    const got = await attempt();
    if (got) return got;
    assert(Date.now() < end, `waited in vain: ${what}`);
    await new Promise((done) => setTimeout(done, 100));
  }
}

// run returns whether it came to the end: without the first case there is
// nothing to go on with.
export async function run(cases, limit = defaultLimit) {
  for (const [name, body] of cases) {
    if (exceptions[name]) {
      process.stdout.write(JSON.stringify({ case: name, skipped: exceptions[name] }) + "\n");
      continue;
    }
    const begin = Date.now();
    let timer;
    const late = new Promise((_, fail) => {
      timer = setTimeout(() => fail(new Error(`no end after ${limit} ms`)), limit);
    });
    let error = "";
    try {
      await Promise.race([body(), late]);
    } catch (e) {
      error = reason(e) || "unknown";
    }
    clearTimeout(timer);
    process.stdout.write(JSON.stringify({ case: name, error, ms: Date.now() - begin }) + "\n");
    if (error && name === cases[0][0]) return false;
  }
  return true;
}
