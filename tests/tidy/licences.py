"""Holds every crate that the workspace is made of against deny.toml: licences, forbidden crates, sources.

    cargo metadata --format-version 1 --all-features --locked | python3 tests/tidy/licences.py deny.toml

It says what `cargo deny check licenses bans sources` says, whose build takes longer than that of the program.
"""

import json
import re
import sys
import tomllib

KNOWN_REGISTRY = "registry+https://github.com/rust-lang/crates.io-index"


def is_allowed(expression, allowed):
    """Whether the terms of an SPDX expression can be met by accepted licences alone. AND binds closer than OR."""
    tokens = re.findall(r"[()]|[^\s()]+", expression.replace("/", " OR "))

    def either():
        is_met = both()
        while tokens[:1] == ["OR"]:
            tokens.pop(0)
            is_met = both() or is_met
        return is_met

    def both():
        is_met = term()
        while tokens[:1] == ["AND"]:
            tokens.pop(0)
            is_met = term() and is_met
        return is_met

    def term():
        token = tokens.pop(0)
        if token == "(":
            is_met = either()
            tokens.pop(0)
            return is_met
        if tokens[:1] == ["WITH"]:
            token += f" WITH {tokens[1]}"
            del tokens[:2]
        # "+": that version or a later one.
        return token.removesuffix("+") in allowed

    return either()


def shipped(metadata):
    """The packages that the programs are made of: what only tests use is not handed on."""
    nodes = {node["id"]: node for node in metadata["resolve"]["nodes"]}
    found, ahead = set(), list(metadata["workspace_members"])
    while ahead:
        package = ahead.pop()
        if package not in found:
            found.add(package)
            deps = nodes[package]["deps"]
            ahead += [dep["pkg"] for dep in deps if any(kind["kind"] != "dev" for kind in dep["dep_kinds"])]
    return found


def complaints(metadata, rules):
    handed_on = shipped(metadata)
    allowed = rules["licenses"]["allow"]
    denied = {ban["crate"]: ban["reason"] for ban in rules["bans"]["deny"]}
    for package in metadata["packages"]:
        name = f"{package['name']} {package['version']}"
        if package["id"] in handed_on and not is_allowed(package["license"] or "none", allowed):
            yield f"{name}: no accepted licence in `{package['license']}`"
        if package["name"] in denied:
            yield f"{name} is not to be used: {denied[package['name']]}"
        # The packages of this repository have none.
        if package["source"] not in (None, KNOWN_REGISTRY):
            yield f"{name} comes from {package['source']}"
        for dependency in package["dependencies"] if package["source"] is None else []:
            if dependency["req"] == "*" and "path" not in dependency:
                yield f"{name} takes any version of {dependency['name']}"


def check_itself():
    allowed = ["MIT", "ISC", "Apache-2.0", "Apache-2.0 WITH LLVM-exception"]
    for expression in ["MIT", "GPL-3.0 OR MIT", "MIT/GPL-3.0", "(MIT OR GPL-3.0) AND ISC", "Apache-2.0 WITH LLVM-exception"]:
        assert is_allowed(expression, allowed), expression
    for expression in ["GPL-3.0", "MIT AND GPL-3.0", "(MIT OR ISC) AND GPL-3.0", "MIT WITH LLVM-exception", "none"]:
        assert not is_allowed(expression, allowed), expression


def main(rules):
    check_itself()
    metadata = json.load(sys.stdin)
    with open(rules, "rb") as file:
        found = list(complaints(metadata, tomllib.load(file)))
    print(*found, f"{len(metadata['packages'])} packages, {len(found)} complaints", sep="\n")
    sys.exit(bool(found))


main(sys.argv[1])
