"""Provides an interpreter of a required version, from conda-forge if the image lacks it.

    interpreter.py python CONSTRAINT...   creates .venv with a Python that meets all
    interpreter.py node RANGE             replaces node and npm
    interpreter.py default-node           installs the Node.js of the base images
"""

import asyncio
import os
import platform
import re
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

CHANNEL = os.environ.get("CONDA_CHANNELS", "conda-forge")
# Release series, in order of preference. The newest often lacks binaries of locked packages.
PREFERRED = {"python": ["3.12.", "3.13.", "3.11."], "nodejs": ["22.", "24.", "20."]}


def specifiers(operator, version):
    """Translate a clause of Poetry or .python-version to PEP 440."""
    parts = version.split(".")
    if operator in ("^", "~"):
        series = ".".join(parts[: 1 if operator == "^" else 2])
        return [f">={version}", f"=={series}.*"]
    if operator in ("", "=", "==") and len(parts) < 3 and "*" not in parts:
        return [f"=={version}.*"]
    return [("==" if operator in ("", "=") else operator) + version]


def python_meets(version, constraint):
    from pip._vendor.packaging.specifiers import InvalidSpecifier, Specifier

    for alternative in re.split(r"\|\|?", constraint):
        clauses = re.findall(r"([<>=!~^]*)\s*([^\s,]+)", alternative)
        try:
            if all(version in Specifier(s) for c in clauses if c != ("", "*") for s in specifiers(*c)):
                return True
        except InvalidSpecifier:
            sys.exit(f"{constraint!r} is not a version of CPython; write one such as 3.12 or >=3.11")
    return False


def best(package, versions):
    for series in PREFERRED[package] + [""]:
        if found := [v for v in versions if v.startswith(series)]:
            return max(found, key=lambda v: [int(n) for n in v.split(".")])
    raise LookupError("the channel has no such version")


async def download(package, select, cache):
    import rattler

    gateway = rattler.Gateway(cache_dir=cache)
    subdirs = ["linux-" + platform.machine().replace("x86_64", "64"), "noarch"]
    found = await gateway.query([CHANNEL], subdirs, [package], recursive=False)
    versions = {str(record.version) for records in found for record in records}
    version = best(package, select([v for v in versions if re.fullmatch(r"[\d.]+", v)]))
    print(f"Installing {package} {version}", flush=True)
    records = await rattler.solve([CHANNEL], [f"{package} =={version}"], gateway=gateway, virtual_packages=rattler.VirtualPackage.detect())
    prefix = Path(f"/usr/local/lib/{package}-{version}")
    await rattler.install(records, prefix, cache_dir=cache, show_progress=False)
    shutil.rmtree(prefix / "conda-meta")  # its records have the channel's URL, with any password
    link(prefix / "ssl/cacert.pem", "/etc/ssl/certs/ca-certificates.crt")
    return prefix


def install(package, wanted, select):
    """Install the best of the versions that select keeps, and return its directory."""
    with tempfile.TemporaryDirectory() as work:
        try:
            pip = [sys.executable, "-m", "pip", "install", "--quiet", "--no-cache-dir", "--disable-pip-version-check"]
            subprocess.run(pip + ["--target", work, "py-rattler==0.30.*"], check=True)
            sys.path.insert(0, work)
            return asyncio.run(download(package, select, Path(work, "cache")))
        except Exception as error:  # rattler's errors share no base class
            sys.exit(
                f"{package} {wanted} is required, but is not in the image and cannot be installed from {CHANNEL}: {error}\n"
                "Change the required version, add a Dockerfile, or ask the operator to set conda_channel in builds.json."
            )


def link(name, target):
    name.unlink(missing_ok=True)
    name.symlink_to(target)


def python(*constraints):
    def select(versions):
        return [v for v in versions if all(python_meets(v, c) for c in constraints)]

    program = sys.executable
    if not select([platform.python_version()]):
        program = install("python", " and ".join(constraints), select) / "bin/python3"
    subprocess.run([program, "-m", "venv", ".venv"], check=True)
    if "PIP_CERT" in os.environ and re.match(r"https://([^/]*@)?[\d.]+[:/]", os.environ.get("PIP_INDEX_URL", "")):
        # pip 25's system trust store crashes on an IP address, so verify against PIP_CERT alone.
        # A pip without that store refuses the option, and stays as it is.
        command = ".venv/bin/pip --use-deprecated=legacy-certs config --site set global.use-deprecated legacy-certs"
        subprocess.run(command.split(), capture_output=True)


def use_node(prefix):
    for name in ("node", "npm", "npx"):
        link(Path("/usr/local/bin", name), prefix / "bin" / name)
    # Otherwise the programs of `npm install --global` are not in PATH.
    (prefix / "lib/node_modules/npm/npmrc").write_text("prefix=/usr/local\n")


def node(wanted):
    def select(versions):
        command = ["node", Path(__file__).with_name("satisfies.cjs"), wanted, *versions]
        return subprocess.run(command, stdout=subprocess.PIPE, text=True).stdout.split()

    use_node(install("nodejs", wanted, select))


def default_node():
    series = PREFERRED["nodejs"][0]
    use_node(install("nodejs", series + "x", lambda versions: [v for v in versions if v.startswith(series)]))


if __name__ == "__main__":
    {"python": python, "node": node, "default-node": default_node}[sys.argv[1]](*sys.argv[2:])
