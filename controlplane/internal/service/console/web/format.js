// Numbers, times and untrusted strings as text.

export const count = (n) => (n ?? 0).toLocaleString("en-US");
export const plural = (n, one, many = `${one}s`) => `${count(n)} ${n === 1 ? one : many}`;

export function bytes(n) {
  const power = Math.max(0, Math.min(6, Math.floor(Math.log2(n || 1) / 10)));
  const value = (n ?? 0) / 1024 ** power;
  return `${Number(value.toFixed(power && value < 100 ? 1 : 0))} ${["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"][power]}`;
}

export const rate = (n) => `${bytes(n)}/s`;
export const mebibytes = (n) => bytes(n * 2 ** 20);

export function duration(ms) {
  if (ms < 1000) return `${Number(ms.toFixed(ms < 10 ? 1 : 0))} ms`;
  if (ms < 120_000) return `${Number((ms / 1000).toFixed(ms < 10_000 ? 1 : 0))} s`;
  if (ms < 7_200_000) return `${Math.round(ms / 60_000)} min`;
  return ms < 172_800_000 ? `${Math.round(ms / 3_600_000)} h` : `${Math.round(ms / 86_400_000)} days`;
}

export function relative(time) {
  const ms = Date.now() - new Date(time);
  if (Math.abs(ms) < 10_000) return "just now";
  return ms > 0 ? `${duration(ms)} ago` : `in ${duration(-ms)}`;
}

export const clock = (time) => new Date(time).toLocaleTimeString("en-GB");
export const day = (time) => new Date(time).toLocaleString("en-GB", { weekday: "short", hour: "2-digit", minute: "2-digit" });

// visible escapes the characters with which one name can pass for another.
export const visible = (name) =>
  name.replace(/[\p{Cc}\p{Bidi_Control}\u200b\u2028\u2029\ufeff]/gu, (c) => ({ "\n": "\\n", "\t": "\\t" })[c] ?? `\\u${c.codePointAt(0).toString(16).padStart(4, "0")}`);

// plain removes the colours and cursor movements from a program's output.
export const plain = (text) => text.replace(/\x1b\[[0-9;?]*[A-Za-z]/g, "");

export function parseJSON(text, what) {
  try {
    return JSON.parse(text);
  } catch (error) {
    throw new Error(`${what} must be JSON: ${error.message}`);
  }
}
