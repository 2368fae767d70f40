"""Lists what is linked into the two programs: as an SBOM in the format of CycloneDX, and with the texts of its licences.

    python3 deploy/release/inventory.py VERSION SBOM NOTICES

Cargo.lock would also name the crates of tests and of other systems. The texts are the crates' own files, so they include
those of the C libraries inside, such as LMDB, whose licence is not that of its crate.
"""

import json
import re
import subprocess
import sys
from collections import defaultdict
from pathlib import Path

from cyclonedx.model.bom import Bom
from cyclonedx.model.component import Component, ComponentType
from cyclonedx.model.license import LicenseExpression
from cyclonedx.output.json import JsonV1Dot5
from packageurl import PackageURL

NOTICE_FILE = re.compile(r"((un)?licen[cs]e|copying|copyright|notice)(?!.*\.rs$)", re.IGNORECASE)
RULE = "=" * 100


def output(command):
    return subprocess.check_output(command.split(), text=True)


def linked_crates():
    tree = output(
        "cargo tree --locked --edges normal,no-proc-macro --prefix none"
        " --target x86_64-unknown-linux-gnu --target aarch64-unknown-linux-gnu"
    )
    linked = set(re.findall(r"^(\S+) v(\S+)", tree, re.MULTILINE))
    packages = json.loads(output("cargo metadata --locked --format-version 1"))["packages"]
    return [crate for crate in packages if crate["source"] and (crate["name"], crate["version"]) in linked]


def component(name, version, licence, **more):
    licences = [LicenseExpression(licence.replace("/", " OR "))]
    return Component(name=name, version=version, bom_ref=f"{name}@{version}", licenses=licences, **more)


def sbom(version, rust, crates):
    libraries = [component("rust-std", rust, "MIT OR Apache-2.0")]
    for crate in crates:
        purl = PackageURL("cargo", name=crate["name"], version=crate["version"])
        libraries.append(component(crate["name"], crate["version"], crate["license"], purl=purl))
    bom = Bom(components=libraries)
    bom.metadata.component = component("troupe", version, "Apache-2.0", type=ComponentType.APPLICATION)
    bom.register_dependency(bom.metadata.component, libraries)
    return JsonV1Dot5(bom).output_as_string(indent=2)


def notices(rust, crates):
    yield "The programs troupe and k2v-cli contain these libraries, unchanged. The texts of their licences follow."
    yield "Where a library offers a choice of licences, all texts are here, and Troupe does not choose the GPL.\n"
    yield f"Rust's standard library {rust}: MIT OR Apache-2.0"
    files_by_text = defaultdict(list)
    for crate in crates:
        name, folder = f"{crate['name']} {crate['version']}", Path(crate["manifest_path"]).parent
        yield f"{name}: {crate['license']}"
        # Some crates come without a text, and the MPL asks where the source is.
        yield from (f"    {line}" for line in [*crate["authors"], crate["repository"]] if line)
        for file in sorted(folder.rglob("*")):
            path = file.relative_to(folder)
            if file.is_file() and any(map(NOTICE_FILE.match, path.parts)):
                files_by_text[file.read_text("utf-8", "replace").strip()].append(f"{name}: {path}")
    for text, files in files_by_text.items():
        yield from ["", RULE, *files, RULE, text]


def main(version, sbom_file, notices_file):
    rust, crates = output("rustc --version").split()[1], linked_crates()
    Path(sbom_file).write_text(sbom(version, rust, crates), "utf-8")
    Path(notices_file).write_text("\n".join(notices(rust, crates)) + "\n", "utf-8")


main(*sys.argv[1:])
