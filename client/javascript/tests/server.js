// A test server on a real port, whose responses each test scripts.

import { once } from 'node:events'
import { createServer } from 'node:http'
import { text } from 'node:stream/consumers'
import { Bucket } from 'troupe-k2v'

export const ITEM_HEADERS = { 'x-garage-causality-token': 't', 'x-troupe-etag': '"e"' }

/** No timeout of this bucket ends a wait that the test does not expect. */
export function bucketAt(port, options = {}) {
  const url = `k2v://id:secret@127.0.0.1:${port}/b`
  return new Bucket({ url, timeoutSeconds: 600, deadlineSeconds: 600, ...options })
}

/** Runs `body` with the port of a server. `answer` gets each request, with its whole `body`. */
export async function serving(answer, body) {
  const server = createServer(async (request, response) => {
    request.body = await text(request)
    answer(request, response)
  })
  server.keepAliveTimeout = 0
  await once(server.listen(0, '127.0.0.1'), 'listening')
  try {
    return await body(server.address().port)
  } finally {
    server.closeAllConnections()
    await new Promise((resolve) => server.close(resolve))
  }
}
