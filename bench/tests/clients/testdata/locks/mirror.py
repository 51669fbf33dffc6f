"""Fills the current directory as a static mirror of PyPI, npm and conda-forge.

    mirror.py download PYTHON           gets interpreters, and the package managers for that version of Python
    mirror.py publish URL NAME VERSION  adds a package of our own, and writes the indexes
"""

import base64
import hashlib
import io
import json
import os
import re
import shutil
import subprocess
import sys
import tarfile
import zipfile
from collections import defaultdict
from pathlib import Path


def write(name, text):
    Path(name).parent.mkdir(parents=True, exist_ok=True)
    Path(name).write_text(text)


def download(python):
    def run(command, cache="work/packages"):
        subprocess.run(command.split(), check=True, env=os.environ | {"CONDA_PKGS_DIRS": os.path.abspath(cache)})

    # pip's --python-version selects the wheels, but not the dependencies that only older versions have.
    run(f"micromamba create --quiet --yes --prefix ./work/python --channel conda-forge python={python} pip", cache="work/unpublished")
    run("work/python/bin/python -m pip download --quiet --only-binary=:all: --dest files uv poetry==2.* poetry-plugin-export py-rattler==0.30.*")
    run("npm pack --silent --pack-destination files pnpm@7 pnpm@8 pnpm@10 yarn@1 @yarnpkg/cli-dist@4 bun@1.5.0 @oven/bun-linux-x64@1.5.0")
    run("micromamba create --quiet --yes --prefix ./work/env --channel conda-forge python=3.12 nodejs=24")
    subdirs = defaultdict(lambda: {"packages": {}, "packages.conda": {}})
    for file in Path("work/packages").glob("**/info/repodata_record.json"):
        record = json.loads(file.read_text())
        name, subdir = record["fn"], record["subdir"]
        fields = "name version build build_number depends sha256 size subdir".split()
        subdirs[subdir]["packages.conda" if name.endswith(".conda") else "packages"][name] = {f: record[f] for f in fields}
        write(f"conda/{subdir}/repodata.json", json.dumps(subdirs[subdir]))
        shutil.move(file.parents[2] / name, f"conda/{subdir}")
    shutil.rmtree("work")
    for file in Path("files").glob("*.tgz"):
        describe(file)


def describe(file):
    """Write the manifest of an npm package beside it."""
    with tarfile.open(file) as tar:
        manifest = json.load(tar.extractfile("package/package.json"))
    data = file.read_bytes()
    manifest["dist"] = {"shasum": hashlib.sha1(data).hexdigest(), "integrity": "sha512-" + base64.b64encode(hashlib.sha512(data).digest()).decode()}
    write(file.with_suffix(".json"), json.dumps(manifest))


def publish(url, name, version):
    with zipfile.ZipFile(f"files/{name}-{version}-py3-none-any.whl", "w") as wheel:
        info = f"{name}-{version}.dist-info/"
        wheel.writestr(f"{name}.py", f"version = {version!r}")
        wheel.writestr(info + "METADATA", f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n")
        wheel.writestr(info + "WHEEL", "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n")
        wheel.writestr(info + "RECORD", "".join(f"{n},,\n" for n in wheel.namelist() + [info + "RECORD"]))
    module = Path(f"files/{name}-{version}.tgz")
    with tarfile.open(module, "w:gz") as tar:
        text = json.dumps({"name": name, "version": version, "main": "package.json"}).encode()
        header = tarfile.TarInfo("package/package.json")
        header.size = len(text)
        tar.addfile(header, io.BytesIO(text))
    describe(module)
    write_indexes(url)


def write_indexes(url):
    pages, modules = defaultdict(str), defaultdict(dict)
    for file in Path("files").glob("*.whl"):
        name = re.sub(r"[_.]+", "-", file.name.split("-")[0].lower())
        pages[name] += f'<a href="{url}/{file}#sha256={hashlib.sha256(file.read_bytes()).hexdigest()}">{file.name}</a>\n'
        write(f"pip/{name}/index.html", "<!DOCTYPE html>\n" + pages[name])
    for file in sorted(Path("files").glob("*.json")):
        manifest = json.loads(file.read_text())
        manifest["dist"]["tarball"] = f"{url}/{file.with_suffix('.tgz')}"
        name, version = manifest["name"], manifest["version"]
        modules[name][version] = manifest
        times = dict.fromkeys(modules[name], "2020-01-01T00:00:00Z")  # some tools avoid new releases
        write(f"npm/{name}", json.dumps({"name": name, "dist-tags": {"latest": version}, "versions": modules[name], "time": times}))


{"download": download, "publish": publish}[sys.argv[1]](*sys.argv[2:])
