"""Runs behaviours.js in Chromium, on the installed package. tests/clients/python_js/cluster.py provides the cluster."""

import functools
import json
import os
import shutil
import sys
import threading
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from playwright.sync_api import sync_playwright

ROOT = Path(__file__).parents[3]
IMPORTS = {"imports": {"troupe-k2v": "/node_modules/troupe-k2v/troupe-k2v.js"}}
RUN = """async (cluster) => {
  const { suite } = await import('/client/javascript/tests/behaviours.js')
  const results = []
  for (const [name, run] of suite(cluster)) results.push([name, await run().catch((error) => error.stack)])
  return results
}"""


class Files(SimpleHTTPRequestHandler):
    def log_message(self, *_):
        pass


server = ThreadingHTTPServer(("127.0.0.1", 0), functools.partial(Files, directory=ROOT))
threading.Thread(target=server.serve_forever, daemon=True).start()
key = {"accessKeyId": os.environ["AWS_ACCESS_KEY_ID"], "secretAccessKey": os.environ["AWS_SECRET_ACCESS_KEY"]}
options = {"bucket": os.environ["K2V_BUCKET"], "endpoints": os.environ["K2V_ENDPOINT"].split(","), "credentials": key}
naughty_keys = json.loads((ROOT / "tests/clients/python_js/naughty-keys.json").read_bytes())
cluster = {
    "options": options,
    "control": os.environ["TROUPE_TEST_CONTROL"],
    "naughtyKeys": naughty_keys,
    "faults": json.loads((ROOT / "tests/vectors/faults.json").read_bytes()),
    "isBrowser": True,
}

with sync_playwright() as playwright:
    page = playwright.chromium.launch(executable_path=shutil.which("chromium")).new_page()
    page.goto(f"http://127.0.0.1:{server.server_port}/client/")
    page.add_script_tag(type="importmap", content=json.dumps(IMPORTS))
    results = page.evaluate(RUN, cluster)

failures = [f"{name}: {error}" for name, error in results if error]
print(*failures, f"{len(results) - len(failures)} of {len(results)} tests passed", sep="\n")
sys.exit(bool(failures))
