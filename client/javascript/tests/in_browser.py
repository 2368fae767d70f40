"""Runs javascript-only.js and tests/clients/python_js/behaviours in Chromium, on the installed package.

tests/clients/python_js/cluster.py provides the cluster.
"""

import asyncio
import functools
import json
import os
import shutil
import sys
import threading
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from playwright.async_api import async_playwright

ROOT = Path(__file__).parents[3]
LINE_BYTES_MAX = 16 << 20
IMPORTS = {"imports": {"troupe-k2v": "/node_modules/troupe-k2v/troupe-k2v.js"}}
PREPARE = """async (variables) => {
  const { javascriptOnly } = await import('/client/javascript/tests/javascript-only.js')
  for (const test of Object.values(javascriptOnly(variables))) await test()

  const { Driver } = await import('/client/javascript/tests/driver.js')
  globalThis.driver = new Driver(sendToScenarios)
}"""


class Files(SimpleHTTPRequestHandler):
    def log_message(self, *_):
        pass


async def main() -> int:
    server = ThreadingHTTPServer(("127.0.0.1", 0), functools.partial(Files, directory=ROOT))
    threading.Thread(target=server.serve_forever, daemon=True).start()

    async with async_playwright() as playwright:
        browser = await playwright.chromium.launch(executable_path=shutil.which("chromium"))
        page = await browser.new_page()
        await page.goto(f"http://127.0.0.1:{server.server_port}/client/")
        await page.add_script_tag(type="importmap", content=json.dumps(IMPORTS))
        await page.expose_function("sendToScenarios", lambda line: scenarios.stdin.write(line.encode()))
        await page.evaluate(PREPARE, dict(os.environ))

        command = [sys.executable, "-B", ROOT / "tests/clients/python_js/behaviours", "Chromium"]
        scenarios = await asyncio.create_subprocess_exec(*command, stdin=-1, stdout=-1, limit=LINE_BYTES_MAX)
        async for line in scenarios.stdout:
            await page.evaluate("(line) => driver.receive(line)", line.decode())
        return await scenarios.wait()


sys.exit(asyncio.run(main()))
