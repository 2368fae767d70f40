// The backend's HTTP server. It serves the calls in sharing.js to users whom the proxy has
// authenticated. It listens on a Unix socket, so that only the proxy can reach it.
//
//   node server.js SOCKET

import { rmSync } from 'node:fs'
import { createServer } from 'node:http'
import { json } from 'node:stream/consumers'
import { calls, checkUser, Refusal } from './sharing.js'

const BODY_BYTES_MAX = 1000

async function answer(request, response) {
  const { url, headers } = request
  // The proxy has already signed the user in before this request arrives, so just go to the page.
  if (url === '/api/sign-in') return response.writeHead(303, { location: '/' }).end()

  const call = calls.get(url)
  if (!call) throw new Refusal(404, 'There is no such call.')
  const user = checkUser(headers['remote-user'])
  // Prevent cross-site request forgery: a browser also sends the password with requests that other
  // sites make.
  if (request.method !== 'POST' || headers.origin !== `https://${headers.host}`) {
    throw new Refusal(403, "Only this site's page may call the backend.")
  }

  const result = await call(user, await readBody(request))
  send(response, 200, 'application/json', JSON.stringify(result ?? {}))
}

async function readBody(request) {
  const isSmall = Number(request.headers['content-length']) <= BODY_BYTES_MAX
  const body = isSmall && await json(request).catch(() => undefined)
  if (!body) throw new Refusal(400, `The body must be JSON of at most ${BODY_BYTES_MAX} bytes.`)
  return body
}

function send(response, status, type, content) {
  const headers = { 'content-type': `${type}; charset=utf-8`, 'cache-control': 'no-store' }
  response.writeHead(status, headers).end(content)
}

const server = createServer((request, response) => {
  answer(request, response).catch((error) => {
    if (error instanceof Refusal) return send(response, error.status, 'text/plain', error.message)
    console.error(error)
    send(response, 503, 'text/plain', 'The store did not confirm that: try again.')
  })
})
const socket = process.argv[2]
rmSync(socket, { force: true })
server.listen(socket)
