// The files of the page and of the client, by their paths on the site.

import { createHash } from 'node:crypto'
import { readdirSync, readFileSync } from 'node:fs'
import { extname } from 'node:path'

const TYPES = { '.html': 'text/html', '.css': 'text/css', '.js': 'text/javascript' }

export const files = new Map()

function add(path, source) {
  const type = TYPES[extname(source.pathname)]
  if (type) files.set(path, { type, content: readFileSync(source) })
}

function addFolder(path, folder) {
  const names = readdirSync(folder, { recursive: true }).sort()
  for (const name of names) add(path + name, new URL(name, folder))
}

const client = import.meta.resolve('troupe-k2v')
add('/', new URL('public/index.html', import.meta.url))
addFolder('/', new URL('public/', import.meta.url))
add('/client/troupe-k2v.js', new URL(client))
add('/client/local-copy.js', new URL('local-copy.js', client))
addFolder('/client/src/', new URL('src/', client))

// A browser installs the service worker anew when its text changes, and so when any file does.
const hash = createHash('sha256')
for (const { content } of files.values()) hash.update(content)
const release = { version: hash.digest('hex'), paths: [...files.keys()] }
const worker = files.get('/offline.js')
worker.content = `const RELEASE = ${JSON.stringify(release)}\n${worker.content}`
