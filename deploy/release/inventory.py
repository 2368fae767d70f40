"""Lists the libraries that are linked into the two binaries. Writes an SBOM in CycloneDX format, and a file with the
licence texts, which also covers the native module of the Python client.

    python3 deploy/release/inventory.py VERSION SBOM NOTICES

The list does not come from Cargo.lock, which also contains crates for tests and for other platforms. The licence texts
are read from the crates' own files, so they also cover bundled C libraries such as LMDB, whose licence differs from
that of its crate.
"""

import json
import re
import subprocess
import sys
import tomllib
from collections import defaultdict
from pathlib import Path

from cyclonedx.model import HashAlgorithm, HashType
from cyclonedx.model.bom import Bom
from cyclonedx.model.component import Component, ComponentType
from cyclonedx.model.license import LicenseExpression
from cyclonedx.output.json import JsonV1Dot5
from packageurl import PackageURL

NOTICE_FILE = re.compile(r"((un)?licen[cs]e|copying|copyright|notice)(?!.*\.rs$)", re.IGNORECASE)
RULE = "=" * 100
STD_LICENCE = "(MIT OR Apache-2.0) AND Unicode-3.0"
# The crates that the standard library links on Linux, with their licences. They are listed here because the toolchain
# does not include their manifests.
STD_CRATES = {
    "addr2line": "Apache-2.0 OR MIT",
    "adler2": "0BSD OR MIT OR Apache-2.0",
    "cfg-if": "MIT OR Apache-2.0",
    "gimli": "MIT OR Apache-2.0",
    "hashbrown": "MIT OR Apache-2.0",
    "libc": "MIT OR Apache-2.0",
    "memchr": "Unlicense OR MIT",
    "miniz_oxide": "MIT OR Zlib OR Apache-2.0",
    "object": "Apache-2.0 OR MIT",
    "rustc-demangle": "MIT OR Apache-2.0",
}


def output(command):
    return subprocess.check_output(command.split(), text=True)


def linked_crates(manifest, selection):
    tree = output(
        f"cargo tree --manifest-path {manifest} --locked --edges normal,no-proc-macro --prefix none {selection}"
        " --target x86_64-unknown-linux-gnu --target aarch64-unknown-linux-gnu"
    )
    linked = set(re.findall(r"^(\S+) v(\S+)", tree, re.MULTILINE))
    metadata = output(f"cargo metadata --manifest-path {manifest} --locked --all-features --format-version 1")
    packages = json.loads(metadata)["packages"]
    return [crate for crate in packages if crate["source"] and (crate["name"], crate["version"]) in linked]


def std_crates():
    """Yields the name, version and licence of each crate in `STD_CRATES`. The version is read from the source paths
    that are embedded in the compiled crate.
    """
    folder = Path(output("rustc --print target-libdir").strip())
    for name, licence in STD_CRATES.items():
        compiled = b"".join(file.read_bytes() for file in folder.glob(f"lib{name.replace('-', '_')}-*"))
        version = re.search(rf"/{name}-(\d+\.\d+\.\d+)/".encode(), compiled)
        if not version:
            sys.exit(f"error: {folder} shows no version of {name}: bring STD_CRATES up to date")
        yield name, version[1].decode(), licence


def c_libraries(crates):
    """Yields the name, version and licence of each bundled C library. The crates of jemalloc and Zstandard append the
    library's version to their own, after a `+`.
    """
    crate = {crate["name"]: crate for crate in crates}
    header = next(Path(crate["lmdb-master-sys"]["manifest_path"]).parent.rglob("lmdb.h")).read_text()
    yield "LMDB", ".".join(re.findall(r"#define MDB_VERSION_(?:MAJOR|MINOR|PATCH)\s+(\d+)", header)), "OLDAP-2.8"
    header = (Path(crate["libsqlite3-sys"]["manifest_path"]).parent / "sqlite3/sqlite3.h").read_text()
    yield "SQLite", re.search(r'#define SQLITE_VERSION\s+"(.+)"', header)[1], "blessing"
    yield "jemalloc", crate["tikv-jemalloc-sys"]["version"].split("+")[1], "BSD-2-Clause"
    yield "Zstandard", crate["zstd-sys"]["version"].split("+zstd.")[1], "BSD-3-Clause OR GPL-2.0-only"


def component(name, version, licence, **more):
    licences = [LicenseExpression(licence.replace("/", " OR "))]
    return Component(name=name, version=version, bom_ref=f"{name}@{version}", licenses=licences, **more)


def sbom(version, rust, crates):
    libraries = [component("rust-std", rust, STD_LICENCE), *(component(*library) for library in c_libraries(crates))]
    locked = tomllib.loads(Path("Cargo.lock").read_text())["package"]
    checksums = {(crate["name"], crate["version"]): crate.get("checksum") for crate in locked}
    licences = {(name, release): licence for name, release, licence in std_crates()}
    licences |= {(crate["name"], crate["version"]): crate["license"] for crate in crates}
    for (name, release), licence in licences.items():
        checksum = checksums.get((name, release))
        hashes = [HashType(alg=HashAlgorithm.SHA_256, content=checksum)] if checksum else []
        libraries.append(component(name, release, licence, purl=PackageURL("cargo", name=name, version=release), hashes=hashes))
    bom = Bom(components=libraries)
    bom.metadata.component = component("troupe", version, "Apache-2.0", type=ComponentType.APPLICATION)
    bom.register_dependency(bom.metadata.component, libraries)
    return JsonV1Dot5(bom).output_as_string(indent=2)


def notices(rust, crates):
    yield "troupe, k2v-cli and the Python client contain these libraries, unchanged. The texts of their licences follow."
    yield "Where a library offers a choice of licences, all texts are here, and Troupe does not choose the GPL.\n"
    yield f"Rust's standard library {rust}: {STD_LICENCE}"
    yield "    Copyright The Rust Project Developers, and Unicode, Inc. It contains these crates:"
    yield from (f"    {name} {release}: {licence}" for name, release, licence in std_crates())
    files_by_text = defaultdict(list)
    for name in ["Apache-2.0", "MIT", "Unicode-3.0"]:
        file = Path(output("rustc --print sysroot").strip(), f"share/doc/rust/licenses/{name}.txt")
        files_by_text[file.read_text("utf-8").strip()].append(f"Rust's standard library {rust}: {file.name}")
    for crate in crates:
        name, folder = f"{crate['name']} {crate['version']}", Path(crate["manifest_path"]).parent
        yield f"{name}: {crate['license']}"
        # List the authors and the repository, because some crates have no licence file, and the MPL requires stating
        # where the source is.
        yield from (f"    {line}" for line in [*crate["authors"], crate["repository"]] if line)
        for file in sorted(folder.rglob("*")):
            path = file.relative_to(folder)
            if file.is_file() and any(map(NOTICE_FILE.match, path.parts)):
                files_by_text[file.read_text("utf-8", "replace").strip()].append(f"{name}: {path}")
    for text, files in files_by_text.items():
        yield from ["", RULE, *files, RULE, text]


def main(version, sbom_file, notices_file):
    rust = output("rustc --version").split()[1]
    crates = linked_crates("Cargo.toml", "--no-default-features --features jemalloc")
    of_python = linked_crates("client/bindings/Cargo.toml", "--package troupe-local-copy-python")
    with_python = {crate["id"]: crate for crate in crates + of_python}.values()
    Path(sbom_file).write_text(sbom(version, rust, crates), "utf-8")
    Path(notices_file).write_text("\n".join(notices(rust, with_python)) + "\n", "utf-8")


main(*sys.argv[1:])
