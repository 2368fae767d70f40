"""An mdBook preprocessor: points the links that leave the book, such as `../../deploy/troupe.toml`, at the repository.

The repository is this checkout, unless TROUPE_SOURCE_URL names the address of its root on the web. If that variable is
empty, the links become plain text.
"""

import json
import os
import posixpath
import re
import sys
from pathlib import Path

SOURCE = os.environ.get("TROUPE_SOURCE_URL", Path(__file__).resolve().parent.parent.as_uri()).rstrip("/")


def rewrite(chapter):
    def link(match):
        target = posixpath.normpath(posixpath.join("docs", posixpath.dirname(chapter["source_path"]), match[2]))
        if target.startswith("docs/"):
            return match[0]
        return f"[{match[1]}]({SOURCE}/{target})" if SOURCE else match[1]

    chapter["content"] = re.sub(r"\[((?:[^][]|\[[^][]*\])*)\]\((\.\./[^)]*)\)", link, chapter["content"])


def visit(node):
    """The JSON decoder calls this for every object, and so for the chapters at every depth."""
    if "Chapter" in node:
        rewrite(node["Chapter"])
    return node


# mdBook first asks whether a renderer is supported. Exit code 0 means yes.
if sys.argv[1:2] != ["supports"]:
    _context, book = json.load(sys.stdin, object_hook=visit)
    json.dump(book, sys.stdout)
