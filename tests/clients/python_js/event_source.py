"""Runs the `EventSource` example of docs/reference/k2v-api.md in Chromium. cluster.py provides the cluster.

    event_source.py EXAMPLE    a file with the example. The client must be installed in the working directory
"""

import os
import shutil
import sys
from pathlib import Path
from urllib.parse import urlsplit

from playwright.sync_api import sync_playwright

RUN = """async ([example, { K2V_ENDPOINT, K2V_BUCKET: bucket, AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY }]) => {
  const { Bucket, Signer } = await import('/node_modules/troupe-k2v/troupe-k2v.js')
  const credentials = { accessKeyId: AWS_ACCESS_KEY_ID, secretAccessKey: AWS_SECRET_ACCESS_KEY }
  const { origin, host } = new URL(K2V_ENDPOINT.split(',')[1])
  const items = new Bucket({ bucket, endpoints: origin, credentials }).partition(crypto.randomUUID())
  let [urls, resets, shown, writes] = [0, 0, new Set(), 0]
  const presignWatch = async (id) => {
    if (++urls === 1) throw new Error('the backend is down')
    const query = [['watch', ''], ['partitions', JSON.stringify([items.key])], ...(id ? [['last_event_id', id]] : [])]
    // The second URL gets a 403, and the others expire soon.
    const signer = new Signer(urls === 2 ? { ...credentials, secretAccessKey: 'wrong' } : credentials, 'garage', new Date())
    return `${origin}/${bucket}?${await signer.query('GET', `/${bucket}`, query, { host }, 'UNSIGNED-PAYLOAD', 4)}`
  }
  const [forget, show] = [() => (resets++, shown.clear()), (item) => shown.add(item.sk)]
  new Function('presignWatch', 'forget', 'show', example)(presignWatch, forget, show)
  const pause = () => new Promise((resolve) => setTimeout(resolve, 300))
  const write = async () => (await items.insert(`${writes++}`, 'x'), pause())
  while (shown.size < 2) await write()
  const before = { urls, resets }
  while (urls === before.urls) await write()
  while (shown.size < writes) await pause()
  return resets - before.resets
}"""

with sync_playwright() as playwright:
    page = playwright.chromium.launch(executable_path=shutil.which("chromium")).new_page()
    # The page comes from the control server, only to have an origin on loopback.
    page.goto(os.environ["TROUPE_TEST_CONTROL"])
    page.route("**/node_modules/**", lambda route: route.fulfill(path=urlsplit(route.request.url).path[1:]))
    resets = page.evaluate(RUN, [Path(sys.argv[1]).read_text(), dict(os.environ)])
assert resets == 0, "the example started over instead of resuming"
