# Packages of ten files come from a registry on the sandbox's own loopback address,
# which is the same in all sandboxes. Only npm's cache is in STORE.
packages=$(seq -f 'p%g' 1 $(((FILES + 299) / 300)))

registry='
const fs = require("fs"), crypto = require("crypto");
require("http").createServer((request, response) => {
	const name = request.url.slice(1).replace(".tgz", ""), file = `registry/${name}.tgz`;
	if (!fs.existsSync(file)) return response.writeHead(404).end();
	const data = fs.readFileSync(file);
	response.setHeader("Cache-Control", "max-age=300");
	if (request.url.endsWith(".tgz")) return response.end(data);
	const integrity = "sha512-" + crypto.createHash("sha512").update(data).digest("base64");
	const dist = {tarball: `http://127.0.0.1:4873/${name}.tgz`, integrity};
	response.setHeader("Content-Type", "application/json");
	response.end(JSON.stringify({name, "dist-tags": {latest: "1.0.0"}, versions: {"1.0.0": {name, version: "1.0.0", dist}}}));
}).listen(4873, "127.0.0.1", () => fs.writeFileSync("server.pid", `${process.pid}`));'

fill() { mkdir "$STORE/cache"; }

prepare() {
	mkdir registry
	for p in $packages; do
		files "expected/$p" 10
		echo "{\"name\": \"$p\", \"version\": \"1.0.0\"}" >"expected/$p/package.json"
		tar -czf "registry/$p.tgz" --sort=name --mtime=@0 -C expected "$p"
	done
	setsid node -e "$registry" >server.log 2>&1 </dev/null &
	timeout 60 sh -c 'until [ -s server.pid ]; do sleep 0.05; done' || fail "no registry: $(cat server.log)"
}

install() {
	npm install --registry http://127.0.0.1:4873 --noproxy 127.0.0.1 --cache "$STORE/cache" --logs-dir logs \
		--no-audit --no-fund --no-update-notifier --ignore-scripts --loglevel error "$@" $packages
}

download() { install --prefix first; }

reuse() { install --prefix second --offline; }

check() {
	for project in first second; do
		diff -r --exclude .package-lock.json expected $project/node_modules
	done
}
