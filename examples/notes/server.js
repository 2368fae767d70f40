// The whole backend: it serves the page, gives each user an hour's credentials for their own prefix, and revokes them.
import { createHash } from 'node:crypto'
import { readFileSync, readdirSync } from 'node:fs'
import { createServer } from 'node:http'
import { Bucket, Denied } from 'troupe-k2v'

const LIMITS = { requestsPerSecond: 20, bytesPerSecond: 50_000, storedBytes: 200_000 }

const kv = Bucket.fromEnv()
/** The hash of each user's present link, and the folder of the notes. A user who has never signed out has no item. */
const links = kv.partition('u/links')
const { K2V_ENDPOINT: endpoints, AWS_REGION: region, PORT: port = 8080 } = process.env
const folder = new URL('public/', import.meta.url)
const files = new Map(readdirSync(folder).map((name) => [`/${name}`, new URL(name, folder)]))
files.set('/', files.get('/index.html')).set('/troupe-k2v.js', new URL(import.meta.resolve('troupe-k2v')))
files.set('/local-copy.js', new URL(import.meta.resolve('troupe-k2v/local-copy')))
const types = { html: 'text/html', css: 'text/css', js: 'text/javascript' }

/** A link is the id of a notebook, and after a sign-out also a password. With accounts, look up the session instead. */
function parseLink(header) {
  const [link, id] = /^(Bearer [\w-]{32,})(?:\.[\w-]{32,})?$/.exec(header) ?? []
  if (!link) throw new Denied('The link is incomplete.')
  const [user, hash] = [id, link].map((text) => createHash('sha256').update(text).digest('hex').slice(0, 32))
  return { user, hash }
}

/** The folder of the user's notes, if one of the links is the present one. */
function folderOf(item, ...candidates) {
  const [hash, folder] = item.text()?.split(' ') ?? [candidates[0].user, candidates[0].user]
  if (!candidates.some((link) => link.hash === hash)) throw new Denied('The link was signed out.')
  return folder
}

async function session(link) {
  const prefix = `u/${folderOf(await links.get(link.user), link)}/`
  // Issued before the last check, so that a sign-out in between revokes them.
  const credentials = await kv.delegate({ expiresIn: 3600, prefix, write: true, ...LIMITS })
  folderOf(await links.get(link.user), link)
  return { endpoints, region, bucket: kv.name, prefix, credentials }
}

/** The old link gets no more credentials, and then those that it has are revoked. A repetition does no harm. */
async function signOut(old, link) {
  if (old.user !== link.user) throw new Denied('The links are of different notebooks.')
  const folder = folderOf(await links.get(link.user), old, link)
  // Anybody can have an empty notebook. It moves to a new folder, which needs no revocation.
  const { done: isEmpty } = await kv.partitions({ prefix: `u/${folder}/`, limit: 1 }).next()
  await links.update(link.user, (item) => {
    folderOf(item, old, link)
    return `${link.hash} ${isEmpty ? link.hash : folder}`
  })
  if (!isEmpty) await kv.revoke(`u/${folder}/`)
}

async function answer({ url, headers }) {
  if (files.has(url)) return [200, types[files.get(url).pathname.split('.').pop()], readFileSync(files.get(url))]
  if (url !== '/session') return [404, 'text/plain', 'There is no such page.']
  const link = parseLink(headers.authorization)
  if (headers['x-sign-out']) await signOut(parseLink(headers['x-sign-out']), link)
  return [200, 'application/json', JSON.stringify(await session(link))]
}

function failure(error) {
  if (error instanceof Denied && !error.status) return [401, 'text/plain', error.message]
  console.error(error)
  return [503, 'text/plain', 'The store does not answer.']
}

const server = createServer(async (request, response) => {
  const [status, type, body] = await answer(request).catch(failure)
  response.writeHead(status, { 'content-type': `${type}; charset=utf-8`, 'cache-control': 'no-store' }).end(body)
})
server.listen(port, '127.0.0.1', () => console.log(`http://localhost:${server.address().port}`))
