// Emulates browsers in Node.js, for browser_device.py. Each input line contains the virtual time
// and some commands. The reply is one line with what the tabs have done up to that time, and when
// they next need to run.
//
// A profile is one device's browser. The tabs of a profile share its databases, locks and channels.

import process from 'node:process'
import { createInterface } from 'node:readline'
import { dropConnections, IDBKeyRange, indexedDB, newDatabase } from './indexed-db.js'
import { cancel, loop, runDueTasks, schedule } from './tasks.js'

/** Whether the local copies are stored in SQLite instead of IndexedDB. */
const HAS_SQLITE = process.env.TROUPE_TEST_STORE === 'sqlite'

const profiles = new Map()
const tabs = new Map()
const fetches = new Map()
const backups = [undefined]
let outputs = []
let epoch = 0
let lastId = 0

const commands = {
  reset({ seed }) {
    for (const collection of [profiles, tabs, fetches, loop.tasks]) collection.clear()
    let state = seed % (2 ** 31 - 2) + 1
    Math.random = () => (state = (state * 48_271) % (2 ** 31 - 1)) / 2 ** 31
  },

  async open({ profile }) {
    const id = ++lastId
    tabs.set(id, {
      profile: profileOf(profile),
      application: await import(`./device.js?tab=${id}`),
      window: new EventTarget(),
      document: new EventTarget(),
      clockAheadMs: 0,
      tasksLeft: Infinity,
      isKilled: false,
      onKill: [],
      openFaults: [],
    })
    tabs.get(id).application.useStorage(profileOf(profile).sqlite?.newStorage())
    return id
  },

  kill({ tab }) {
    tabs.get(tab).isKilled = true
    tabs.get(tab).onKill.forEach((release) => release())
  },

  freeze({ tab, afterTasks }) {
    tabs.get(tab).tasksLeft = afterTasks ?? Infinity
  },

  dispatch({ tab: id, type }) {
    const tab = tabs.get(id)
    const target = ['online', 'offline'].includes(type) ? tab.window : tab.document
    schedule(tab, () => target.dispatchEvent(new Event(type)))
  },

  /** `openFaults` are the outcomes of the tab's next requests to open a database. */
  dropConnections({ tab: id, manner, openFaults, afterTransactions }) {
    const tab = tabs.get(id)
    const drop = () => {
      tab.openFaults = openFaults
      dropConnections(tab, manner)
    }
    if (afterTransactions) tab.onExecuted = () => --afterTransactions === 0 && drop()
    else drop()
  },

  hide({ tab, isHidden }) {
    tabs.get(tab).document.hidden = isHidden
  },

  configure({ profile, settings }) {
    Object.assign(profileOf(profile).settings, settings)
  },

  backUp({ profile, isDurableOnly }) {
    if (HAS_SQLITE) return backups.push(profileOf(profile).sqlite.backUp(isDurableOnly)) - 1
    const saved = (
      [name, { stores, durable, version }],
    ) => [name, isDurableOnly ? durable : stores, version]
    return backups.push(Array.from(profileOf(profile).databases, saved)) - 1
  },

  restore({ profile, backup }) {
    if (HAS_SQLITE) return profileOf(profile).sqlite.restore(backups[backup])
    const databases = backups[backup].map(([name, ...saved]) => [name, newDatabase(...saved)])
    profileOf(profile).databases = new Map(databases)
  },

  /** Applies the pure rules, for twin_scenarios.py. */
  async rules({ name, cases }) {
    const { rules } = await import('./rules.js')
    return Promise.all(cases.map(rules[name]))
  },
}

/** These end in a task of their tab. */
const deliveries = {
  call({ id, tab: tabId, name, parameters }) {
    const tab = tabs.get(tabId)
    schedule(tab, async () => {
      const isClock = name === 'setClockAhead'
      if (isClock) tab.clockAheadMs += parameters[0] * 1000
      const value = isClock ? null : await tab.application.run(name, parameters)
      outputs.push({ kind: 'result', id, value })
    })
  },

  deliver({ fetchId, ...news }) {
    const pending = fetches.get(fetchId)
    if (pending) schedule(pending.tab, () => pending.take(news))
  },
}

function profileOf(name) {
  if (!profiles.has(name)) {
    const settings = { isFull: false, diskMs: 0, protocol: 'http/1.1' }
    const sqlite = HAS_SQLITE ? new SqliteDisk(settings) : undefined
    profiles.set(name, {
      settings,
      sqlite,
      databases: new Map(),
      locks: new Map(),
      channels: new Set(),
    })
  }
  return profiles.get(name)
}

function fetch(url, { method = 'GET', headers = {}, body, signal } = {}) {
  const id = ++lastId
  const { tab } = loop
  const text = new TextDecoder().decode(body)
  outputs.push({ kind: 'fetch', id, url, method, headers, body: text })

  const chunks = []
  let failure
  let wake = () => {}
  const read = async () => {
    while (!chunks.length && !failure) await new Promise((resolve) => (wake = resolve))
    if (failure) throw failure
    return chunks.shift()
  }

  return new Promise((resolve, reject) => {
    const fail = (error) => {
      if (fetches.delete(id)) outputs.push({ kind: 'abort', id })
      reject(failure ??= error)
      wake()
    }
    const take = ({ status, headers, text, isComplete, isBroken }) => {
      if (isBroken) return fail(new TypeError('Failed to fetch'))
      chunks.push({ value: new TextEncoder().encode(text) }, ...(isComplete ? [{}] : []))
      wake()
      resolve({
        ok: status < 300,
        status,
        headers: new Map(Object.entries(headers)),
        body: { getReader: () => ({ read }) },
        json: () => JSON.parse(text),
      })
    }
    fetches.set(id, { tab, take })
    signal?.addEventListener('abort', () => fail(signal.reason))
    tab.onKill.push(() => fetches.delete(id) && outputs.push({ kind: 'abort', id }))
  })
}

/** Web Locks. The first in a name's line holds it. */
function requestLock(name, { signal, steal, ifAvailable }, hold) {
  const { tab } = loop
  const { locks } = tab.profile
  if (!locks.has(name)) locks.set(name, [])
  const line = locks.get(name)

  return new Promise((resolve, reject) => {
    signal?.throwIfAborted()
    const leave = () => {
      const at = line.indexOf(request)
      if (at >= 0) line.splice(at, 1)
      if (at === 0) line[0]?.grant()
    }
    const run = async (lock) => {
      // It has no effect any more, and would cost a message between the two processes.
      cancel(signal?.timer)
      await Promise.resolve(lock).then(hold).then(resolve, reject)
      schedule(tab, leave)
    }
    const request = {
      grant: () => schedule(tab, () => run({ name })),
      lose: () => schedule(tab, () => reject(new DOMException('stolen', 'AbortError'))),
    }

    schedule(tab, () => {
      if (signal?.aborted) return reject(signal.reason)
      if (ifAvailable && line.length) return run(null)
      if (steal) line.splice(0, 1, request)[0]?.lose()
      else line.push(request)
      if (line[0] === request) request.grant()
    })
    signal?.addEventListener('abort', () => {
      if (line.indexOf(request) < 1) return
      leave()
      reject(signal.reason)
    })
    tab.onKill.push(leave)
  })
}

class BroadcastChannel {
  constructor(name) {
    this.name = name
    this.tab = loop.tab
    this.channels = this.tab.profile.channels.add(this)
  }

  postMessage(message) {
    if (!this.channels.has(this)) throw new DOMException('closed', 'InvalidStateError')
    const data = structuredClone(message)
    for (const other of this.channels) {
      if (other === this || other.name !== this.name) continue
      schedule(other.tab, () => this.channels.has(other) && other.onmessage({ data }))
    }
  }

  close() {
    this.channels.delete(this)
  }
}

function setInterval(work, ms) {
  const interval = { tab: loop.tab }
  const tick = () => {
    interval.task = schedule(interval.tab, tick, ms)
    work()
  }
  interval.task = schedule(interval.tab, tick, ms)
  return interval
}

const RealDate = Date
class VirtualDate extends RealDate {
  constructor(time = VirtualDate.now()) {
    super(time)
  }

  static now() {
    return Math.floor(epoch + loop.now + (loop.tab?.clockAheadMs ?? 0))
  }
}

AbortSignal.timeout = (ms) => {
  const controller = new AbortController()
  const abort = () => controller.abort(new DOMException('timed out', 'TimeoutError'))
  controller.signal.timer = schedule(loop.tab, abort, ms)
  return controller.signal
}

/** A profile's `grantsPersistence` is the answer to `persist`. Without it, the user never answers. */
const storage = {
  persisted: () => Promise.resolve(Boolean(loop.tab.profile.isPersistent)),
  persist() {
    const { profile } = loop.tab
    profile.isPersistent = profile.settings.grantsPersistence
    return new Promise((resolve) =>
      profile.isPersistent === undefined || resolve(profile.isPersistent)
    )
  },
}

const globals = {
  fetch,
  indexedDB,
  IDBKeyRange,
  BroadcastChannel,
  Date: VirtualDate,
  // As in a browser, a timer that repeats itself lets time pass.
  setTimeout: (work, ms) => schedule(loop.tab, work, Math.max(ms, 1)),
  clearTimeout: cancel,
  setInterval,
  clearInterval: (interval) => cancel(interval?.task),
  addEventListener: (...parameters) => loop.tab.window.addEventListener(...parameters),
  // As in most pages. With it, a pause would also end by the real clock.
  SharedArrayBuffer: undefined,
  location: { origin: 'http://page' },
  navigator: { userAgent: 'Mozilla/5.0', locks: { request: requestLock }, storage },
  performance: {
    now: () => loop.now,
    getEntries: () => {
      const { protocol, origin = '' } = loop.tab.profile.settings
      return [{ name: `${origin}/`, nextHopProtocol: protocol }]
    },
  },
}
for (const [name, value] of Object.entries(globals)) {
  Object.defineProperty(globalThis, name, { value })
}
Object.defineProperty(globalThis, 'document', { get: () => loop.tab.document })

// The client must be loaded only now, because it chooses its transport by the globals.
const { SqliteDisk } = await import('./sqlite-disk.js')

const report = (error) => outputs.push({ kind: 'error', value: error?.stack ?? `${error}` })
process.on('uncaughtException', report).on('unhandledRejection', report)
console.error = (message, error) => {
  if (message.includes('`keys`')) loop.tab.application.noteIndexError()
  else if (!/`merge`|undecidable/.test(message)) report(error ?? message)
}
process.getBuiltinModule('events').setMaxListeners(0)

for await (const line of createInterface({ input: process.stdin })) {
  const request = JSON.parse(line)
  loop.now = request.now
  epoch = request.epoch

  for (const { kind, ...input } of request.inputs) {
    if (kind in deliveries) deliveries[kind](input)
    else await perform(kind, input).catch(report)
  }
  const next = await runDueTasks().catch(report)
  process.stdout.write(`${JSON.stringify({ outputs, next: next ?? null })}\n`)
  outputs = []
}

async function perform(kind, input) {
  const value = await commands[kind](input)
  if (input.id) outputs.push({ kind: 'result', id: input.id, value })
}
