// The site of docs/guide/tutorial.md. Like any dev server, it keeps the page in memory,
// and loads the page again when the kernel reports a change.
import { watch } from "node:fs";
import { createServer } from "node:http";

let version = 0;
const load = () => import(`./page.mjs?version=${version++}`).catch((error) => ({ heading: error.message }));
watch(new URL(".", import.meta.url), () => (page = load()));
let page = load();

createServer(async (request, response) => {
  const { colour, footer, heading } = await page;
  response.setHeader("Content-Type", "text/html; charset=utf-8");
  response.end(`<h1 style="color: ${colour}">${heading}</h1> <p>${footer}</p>\n`);
}).listen(3000);
