// node satisfies.cjs RANGE [VERSION...] prints the versions that are in an npm range.
// The default is the running version. The exit code is 1 if none is.
const { execSync } = require("child_process");
const { realpathSync } = require("fs");
const { createRequire } = require("module");

const npm = realpathSync(execSync("command -v npm").toString().trim());
const semver = createRequire(npm)("semver");
const [range, ...versions] = process.argv.slice(2);
const matches = (versions.length ? versions : [process.version]).filter((version) => semver.satisfies(version, range));
console.log(matches.join(" "));
process.exitCode = matches.length ? 0 : 1;
