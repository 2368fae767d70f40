// Tests local copies and change feeds on real SQLite files, with the cluster that
// tests/clients/python_js/cluster.py provides. It needs a Node.js with `node:sqlite`. The simulation
// runs the shared scenarios on the same store.

import assert from 'node:assert/strict'
import { execFile } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { connect, createServer } from 'node:net'
import { tmpdir } from 'node:os'
import { basename, join } from 'node:path'
import process from 'node:process'
import { DatabaseSync } from 'node:sqlite'
import { after, test } from 'node:test'
import { setTimeout as sleep } from 'node:timers/promises'
import { promisify } from 'node:util'
import { Bucket } from 'troupe-k2v'
import { ChangeFeed, LocalCopy, mergeFields } from 'troupe-k2v/local-copy'
import { expoStorage, nodeStorage, sqliteStorage } from 'troupe-k2v/sqlite'
import * as SQLite from './expo-sqlite.js'

const kv = Bucket.fromEnv()
const folder = mkdtempSync(join(tmpdir(), 'troupe-sqlite-'))
after(() => rmSync(folder, { recursive: true }))

const newFile = () => join(folder, `${crypto.randomUUID()}.db`)
const newPrefix = () => `${crypto.randomUUID()}/`
const DRIVERS = { node: nodeStorage, expo: (file) => expoStorage(SQLite, file) }

async function open(t, source, storage, options) {
  const copy = await LocalCopy.open(source, { user: 'ann', storage, ...options })
  t.after(() => copy.close())
  return copy
}

async function until(condition) {
  while (!(await condition())) await sleep(10)
}

async function node(...parameters) {
  const options = { cwd: import.meta.dirname }
  return (await promisify(execFile)(process.execPath, parameters, options)).stdout.trim()
}

/** Runs `script` in another process, which has opened the partition `key` in `file` as `copy`. */
function inProcess(file, key, script) {
  return node(
    '--input-type=module',
    '--eval',
    `import { Bucket } from 'troupe-k2v'
    import { LocalCopy } from 'troupe-k2v/local-copy'
    import { nodeStorage } from 'troupe-k2v/sqlite'
    const [file, key] = process.argv.slice(1)
    const options = { user: 'ann', storage: nodeStorage(file) }
    await LocalCopy.open(Bucket.fromEnv().partition(key), options)
      .then(async (copy) => { ${script} }, (error) => console.log(error.code))`,
    file,
    key,
  )
}

/** Returns a bucket whose connections pass through a proxy, and the Set of those that are open. */
async function proxied(t) {
  const { port } = new URL(process.env.K2V_ENDPOINT.split(',')[0])
  const sockets = new Set()
  const server = createServer((socket) => {
    const upstream = connect(Number(port), '127.0.0.1').on('error', () => socket.destroy())
    sockets.add(socket.on('error', () => {}))
    socket.on('close', () => sockets.delete(socket) && upstream.destroy())
    socket.pipe(upstream).pipe(socket)
  })
  await once(server.listen(0, '127.0.0.1'), 'listening')
  t.after(() => server.close())
  return [Bucket.fromEnv({ endpoints: `http://127.0.0.1:${server.address().port}` }), sockets]
}

for (const [driver, storageIn] of Object.entries(DRIVERS)) {
  test(`${driver}: two devices merge, move and query the items of a prefix`, async (t) => {
    const prefix = newPrefix()
    const [old, recent] = [`${prefix}2025`, `${prefix}2026\0é`]
    const keys = ['\0', '\0\x01', '\x01', 'a', '😀']
    await kv.write(keys.map((sortKey) => ({ partitionKey: old, sortKey, value: { tag: sortKey } })))
    const indexes = { byTag: { version: 1, keys: (value) => [[value.json().tag]] } }
    const options = { merge: mergeFields, indexes, newestFirst: true }
    const [phone, laptop] = await Promise.all(
      [0, 1].map(() => open(t, kv.prefix(prefix), storageIn(newFile()), options)),
    )

    for (const [copy, field] of [[phone, 'title'], [laptop, 'stars']]) {
      await copy.sync()
      await copy.suspend()
      await copy.partition(old).update('a', (item) => ({ ...item.json(), [field]: 1 }))
    }
    await phone.move([old, '\0'], [recent, '\0'])
    assert.deepEqual(await phone.unsent(), [[old, 'a'], [old, '\0'], [recent, '\0']])
    for (const copy of [phone, laptop, phone]) {
      copy.resume()
      await copy.sync()
    }

    for (const copy of [phone, laptop]) {
      const entries = await copy.index('byTag').entries({ reverse: true })
      assert.deepEqual(entries.map(({ sortKey }) => sortKey), keys.toReversed())
      assert.deepEqual(entries[1].item.json(), { stars: 1, tag: 'a', title: 1 })
      assert.equal(entries[4].partitionKey, recent)
      assert.equal(await copy.index('byTag').count({ start: ['\0\x01'], end: ['a'] }), 2)
      assert.deepEqual(await copy.partitions(), [old, recent])
    }
  })

  test(`${driver}: a suspended copy has no lock and no socket, and can be edited`, async (t) => {
    const [bucket, sockets] = await proxied(t)
    const file = newFile()
    const key = newPrefix()
    const copy = await open(t, bucket.partition(key), storageIn(file))
    await copy.set('milk', '1')
    await copy.sync()
    const read = "console.log((await copy.get('milk')).text()); copy.close()"
    assert.equal(await inProcess(file, key, read), 'StorageBusy')
    assert.ok(sockets.size)

    await copy.suspend()
    await copy.set('milk', '2')
    await until(() => !sockets.size)
    const database = new DatabaseSync(file)
    database.exec('BEGIN EXCLUSIVE')
    database.close()
    assert.equal(copy.status.live, false)
    assert.equal((await kv.partition(key).get('milk')).text(), '1')

    copy.resume()
    await until(async () => (await kv.partition(key).get('milk')).text() === '2')
  })

  test(`${driver}: another program's file and a newer file stay as they are`, async () => {
    const partition = kv.partition(newPrefix())
    const cases = {
      ForeignFile: 'CREATE TABLE theirs (x)',
      NewerVersion: `CREATE TABLE later (x); PRAGMA application_id = ${0x54724a73};
        PRAGMA user_version = 2`,
      StorageUnavailable: undefined,
    }
    for (const [code, sql] of Object.entries(cases)) {
      const file = newFile()
      writeFileSync(file, sql ? '' : 'not a database, but long enough to have a header '.repeat(9))
      const database = new DatabaseSync(file)
      if (sql) database.exec(sql)
      database.close()

      const before = readFileSync(file)
      const storage = storageIn(file)
      await assert.rejects(LocalCopy.open(partition, { user: 'ann', storage }), { code })
      assert.deepEqual(readFileSync(file), before)
    }
  })
}

test('an edit outlasts a killed process, and a closed copy lets its process end', async () => {
  const file = newFile()
  const key = newPrefix()
  const add = "await copy.update('count', (item) => item.json(0) + 1);"
  for (let count = 0; count < 2; count++) {
    const killed = inProcess(file, key, `${add} process.kill(process.pid, 'SIGKILL')`)
    await assert.rejects(killed, { signal: 'SIGKILL' })
  }
  await inProcess(file, key, `${add} await copy.sync(); copy.close()`)
  assert.equal((await kv.partition(key).get('count')).json(), 3)
})

test('two objects share a copy, and erasing it leaves no value in the files', async (t) => {
  const file = newFile()
  const storage = nodeStorage(file)
  const partition = kv.partition(newPrefix())
  const first = await open(t, partition, storage)
  const second = await open(t, partition, nodeStorage(file))
  const others = await open(t, partition, storage, { user: 'bob', indexes: {} })
  await others.suspend()
  await others.set('kept', 'x')

  const changed = []
  first.addEventListener('change', ({ keys }) => changed.push(...keys))
  await second.suspend()
  await first.suspend()
  await second.set('a secret key', 'x')
  await until(() => changed.includes('a secret key'))
  const listed = await LocalCopy.listAll({ user: 'ann', storage })
  assert.deepEqual(listed, [{
    bucket: kv.name,
    partitionKey: partition.key,
    isPrefix: false,
    unsent: 1,
  }])

  // An open copy keeps the log from being removed.
  await open(t, kv.partition(newPrefix()), storage, { user: 'bob' })
  await assert.rejects(LocalCopy.eraseAll({ user: 'ann', storage }), { code: 'Unsent' })
  await LocalCopy.eraseAll({ user: 'ann', storage, discardUnsent: true })
  await until(() => first.status.error?.code === 'Closed')
  await assert.rejects(second.get('a secret key'), { code: 'Closed' })
  assert.equal((await others.get('kept')).text(), 'x')
  for (const name of readdirSync(folder).filter((name) => name.startsWith(basename(file)))) {
    assert.ok(!readFileSync(join(folder, name)).includes('a secret key'), name)
  }
})

test('a full file rejects an edit, stays readable, and goes on when it has room', async (t) => {
  const file = newFile()
  let database
  const storage = sqliteStorage(() => {
    database = new DatabaseSync(file)
    return { query: (sql, all) => database.prepare(sql).all(...all), close: () => database.close() }
  })
  const copy = await open(t, kv.partition(newPrefix()), storage)
  await copy.set('kept', 'x')
  await copy.sync()

  database.exec('PRAGMA max_page_count = 1')
  await assert.rejects(copy.set('large', 'x'.repeat(50_000)), { code: 'DeviceFull' })
  assert.deepEqual((await copy.entries()).map(([key]) => key), ['kept'])
  database.exec('PRAGMA max_page_count = 10000')
  await copy.set('large', 'x'.repeat(50_000))
  await copy.sync()
})

test('a change feed delivers each change until it is acknowledged, across restarts', async () => {
  const prefix = newPrefix()
  const photos = kv.partition(`${prefix}photos`)
  const include = (key) => !key.endsWith('thumbnails')
  const options = { name: 'search', storage: nodeStorage(newFile()), include }
  const session = async (work) => {
    const feed = await ChangeFeed.open(kv.prefix(prefix), options)
    return await feed.sync().then(() => work(feed)).finally(() => feed.close())
  }
  const texts = (changes) => changes.map((change) => `${change.sortKey}=${change.text()}`).sort()

  await photos.setMany({ 1: 'a', 2: 'b', 3: 'c' })
  await kv.partition(`${prefix}thumbnails`).set('1', 'small')
  await session(async (feed) => await feed.acknowledge(await feed.next({ limit: 2 })))
  await session(async (feed) => {
    const rest = await feed.next()
    assert.deepEqual(texts(rest), ['3=c'])
    await feed.acknowledge(rest)
  })

  await photos.set('1', 'new')
  await photos.delete('2')
  await session(async (feed) => {
    const changes = await feed.next()
    assert.deepEqual(texts(changes), ['1=new', '2=undefined'])
    await feed.acknowledge(changes)
    const [live] = await Promise.all([feed.next(), kv.partition(`${prefix}later`).set('4', 'd')])
    assert.deepEqual(texts(live), ['4=d'])
  })

  const credentials = await kv.delegate({ expiresIn: 600, prefix: newPrefix() })
  const stranger = Bucket.fromEnv({ credentials }).prefix(prefix)
  const denied = await ChangeFeed.open(stranger, { ...options, name: 'denied' })
  await assert.rejects(denied.next().finally(() => denied.close()), { name: 'Denied' })
})

test('mistakes are named, and change nothing', async (t) => {
  const prefix = newPrefix()
  const storage = nodeStorage(newFile())
  const indexes = { all: { version: 1, keys: () => [[]] } }
  const copy = await open(t, kv.prefix(prefix), storage, { indexes })
  const mistakes = [
    () => LocalCopy.open(kv.prefix(prefix), { user: 'ann' }),
    () => LocalCopy.open(kv.prefix(prefix), { user: 'ann', storage: 'file.db' }),
    () => LocalCopy.open(kv.partition(prefix), { user: 'ann', storage, include: () => true }),
    () => LocalCopy.open(kv.prefix(prefix), { user: 'ann', storage, indexes: { all: () => [] } }),
    () => ChangeFeed.open(kv.partition(prefix), { name: 'search', storage }),
    () => ChangeFeed.open(kv.prefix(prefix), { storage }),
    () => kv.prefix('u/ann'),
    () => nodeStorage(':memory:'),
    () => copy.partition('elsewhere'),
    () => copy.move('a', 'b'),
    () => copy.move([`${prefix}a`, '1'], ['elsewhere', '1']),
    () => copy.setInclude(['a']),
    () => copy.index('all').entries({ prefix: 'a' }),
    () => copy.index('all').entries({ prefix: [undefined] }),
    () => copy.index('all').entries({ after: ['a'] }),
    () => copy.index('all').count({ limit: 1 }),
  ]
  for (const mistake of mistakes) {
    await assert.rejects(async () => await mistake(), { name: 'InvalidRequest' }, `${mistake}`)
  }
  assert.equal(copy.status.unsent, 0)
})

test('an app runs without the APIs that React Native lacks, or learns which one it needs', async () => {
  const run = async (...gaps) => JSON.parse(await node('phone.js', newFile(), newPrefix(), ...gaps))
  const harmless = ['suppliedCrypto', 'locks', 'channels', 'page', 'timing']
  assert.deepEqual(await run(...harmless), { offline: true, received: 'tea', sent: 'milk' })

  const advice = {
    streams: /expo\/fetch/,
    crypto: /setCrypto/,
    subtle: /setCrypto/,
    abortSignal: /AbortSignal.*0\.87/,
  }
  for (const [gap, pattern] of Object.entries(advice)) {
    const { name, message } = await run(gap)
    assert.equal(name, 'InvalidRequest', message)
    assert.match(message, pattern)
  }
})
