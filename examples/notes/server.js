// The whole backend: it serves the page, and gives each user an hour's credentials for their own prefix.
import { createHash } from 'node:crypto'
import { readFileSync, readdirSync } from 'node:fs'
import { createServer } from 'node:http'
import { Bucket } from 'troupe-k2v'

const kv = Bucket.fromEnv()
const { K2V_ENDPOINT: endpoints, AWS_REGION: region, PORT: port = 8080 } = process.env
const folder = new URL('public/', import.meta.url)
const files = new Map(readdirSync(folder).map((name) => [`/${name}`, new URL(name, folder)]))
files.set('/', files.get('/index.html')).set('/troupe-k2v.js', new URL(import.meta.resolve('troupe-k2v')))
const types = { html: 'text/html', css: 'text/css', js: 'text/javascript' }

async function answer({ url, headers }) {
  if (files.has(url)) return [200, types[files.get(url).pathname.split('.').pop()], readFileSync(files.get(url))]
  if (url !== '/session') return [404, 'text/plain', 'There is no such page.']
  // A user is known by the secret in their link. With accounts, look up the user of the session here.
  if (!/^Bearer [\w-]{32,}$/.test(headers.authorization)) return [401, 'text/plain', 'The link is incomplete.']
  const prefix = `u/${createHash('sha256').update(headers.authorization).digest('hex').slice(0, 32)}/`
  const credentials = await kv.delegate({ expiresIn: 3600, prefix, write: true })
  return [200, 'application/json', JSON.stringify({ endpoints, region, bucket: kv.name, prefix, credentials })]
}

const server = createServer(async (request, response) => {
  const [status, type, body] = await answer(request)
  response.writeHead(status, { 'content-type': `${type}; charset=utf-8`, 'cache-control': 'no-store' }).end(body)
})
server.listen(port, '127.0.0.1', () => console.log(`http://localhost:${server.address().port}`))
