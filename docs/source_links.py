"""An mdBook preprocessor: points the links that leave the book, such as `../../deploy/troupe.toml`, at the repository.

The repository is this checkout, unless TROUPE_SOURCE_URL names the address of its root on the web. If that variable is
empty, the links become plain text. The guides of the clients, which live in their packages, become pages below `clients.md`.
"""

import json
import os
import posixpath
import re
import sys
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
SOURCE = os.environ.get("TROUPE_SOURCE_URL", ROOT.as_uri()).rstrip("/")
PAGE_OF_GUIDE = {
    "client/python/README.md": "docs/how-to/python-client.md",
    "client/javascript/README.md": "docs/how-to/javascript-client.md",
    "client/rust/README.md": "docs/how-to/rust-client.md",
    "client/cli/README.md": "docs/how-to/k2v-cli.md",
}
GUIDE_OF_PAGE = {page: guide for guide, page in PAGE_OF_GUIDE.items()}
TITLE_OF_PAGE = dict(zip(GUIDE_OF_PAGE, ["The Python client", "The JavaScript client", "The Rust client", "k2v-cli"]))


def rewrite(chapter):
    page = f"docs/{chapter['source_path']}"
    source = GUIDE_OF_PAGE.get(page, page)

    def link(match):
        text, path, anchor = match.groups("")
        target = posixpath.normpath(posixpath.join(posixpath.dirname(source), path))
        target = PAGE_OF_GUIDE.get(target, target)
        if target.startswith("docs/"):
            return f"[{text}]({posixpath.relpath(target, posixpath.dirname(page))}{anchor})"
        return f"[{text}]({SOURCE}/{target}{anchor})" if SOURCE else text

    if source == page:
        content, path = chapter["content"], r"\.\./[^)#]*"
    else:
        content, path = (ROOT / source).read_text("utf-8"), r"[\w./-]+\.\w+"
    chapter["content"] = re.sub(rf"\[((?:[^][]|\[[^][]*\])*)\]\(({path})(#[^)]*)?\)", link, content)


def guide_below(parent, number, page):
    path = page.removeprefix("docs/")
    chapter = {
        "name": TITLE_OF_PAGE[page],
        "number": [*parent["number"], number],
        "sub_items": [],
        "path": path,
        "source_path": path,
        "parent_names": [parent["name"]],
    }
    rewrite(chapter)
    return {"Chapter": chapter}


def visit(node):
    """The JSON decoder calls this for every object, and so for the chapters at every depth."""
    if "Chapter" in node:
        chapter = node["Chapter"]
        rewrite(chapter)
        if chapter["source_path"] == "how-to/clients.md":
            chapter["sub_items"] = [guide_below(chapter, *numbered) for numbered in enumerate(GUIDE_OF_PAGE, 1)]
    return node


# mdBook first asks whether a renderer is supported. Exit code 0 means yes.
if sys.argv[1:2] != ["supports"]:
    _context, book = json.load(sys.stdin, object_hook=visit)
    json.dump(book, sys.stdout)
