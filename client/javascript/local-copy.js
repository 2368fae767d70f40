// @ts-self-types="./local-copy.d.ts"
// A partition's copy in IndexedDB. local-copy.d.ts documents what is exported. Python's `_local_copy.py` has the same rules.
//
// For each item the copy keeps `mine`, which the user sees, and `base`, which the store had. One tab repeats three steps:
// - Settle. If the answer to a batch was not seen, overwrite the device's receipt, so that no late copy of the batch applies.
//   If the receipt has the batch's id all the same, what was sent is the new base.
// - Pull. Merge each change of the store into `mine`, and make it the base. If the store has gone back, forget all bases.
// - Push. One batch writes the items that differ from their bases, and its id into the receipt, each on condition of its ETag.

import { DELETE, checkKey, checked } from './src/arguments.js'
import { randomName } from './src/encoding.js'
import { Conflict, Denied, InvalidRequest, K2VError, PreconditionFailed, Unavailable, isTransient } from './src/errors.js'
import { write } from './src/operations.js'
import { Partition } from './src/partition.js'
import { Content, encodeValue } from './src/values.js'

// --- Limits. Times are in milliseconds.

/** The items of one batch, and the length of their values in base64. A larger item is sent alone. */
const BATCH_MAX = { items: 500, bytes: 256 << 10 }
/** The pause after a batch, in which keystrokes gather for the next. */
const BATCH_PAUSE = 200
/** The bound of the random pause after a failure doubles from `base` up to `longest`. */
const BACKOFF = { base: 250, longest: 15_000 }
/** How often refused items are sent again, in case a limit was raised. */
const REFUSAL_PAUSE = 600_000
/** After this long no copy of a batch can be applied: a call lasts at most ten minutes, and its request id twenty more. */
const BATCH_LIFE = 1_800_000
/** How long `erase` tries to delete the device's receipt. Otherwise that small item stays. */
const FAREWELL_TIMEOUT = 3_000

/** Begins the sort keys of receipts. A device's receipt holds the id of its last batch. */
const RECEIPTS = '~copy/'
/** The refusals that `sync` tries again. */
const PASSING_REFUSALS = ['QuotaExceeded', 'TooManyConcurrentValues', 'AccessDenied']
/** The errors that speak against a batch's content, and hold for every copy of its request. */
const REFUSALS = [...PASSING_REFUSALS, 'EntityTooLarge', 'KeyTooLong']

export class LocalCopy extends EventTarget {
  #partition
  #disk
  #status
  /** Ends this tab's time as the one that syncs, or its wait for that. */
  #term

  static async open(partition, options) {
    const { bucket } = Partition.callerOf(partition, 'LocalCopy.open')
    const { merge, name = `${bucket}/${partition.key}` } = checked('LocalCopy.open', options, ['merge', 'name'])
    if (!globalThis.indexedDB || !globalThis.navigator?.locks) {
      throw new InvalidRequest('LocalCopy needs IndexedDB and Web Locks: use it in a page from https or localhost')
    }
    return new LocalCopy(partition, await Disk.open(`troupe-k2v ${name}`, partition.key), merge)
  }

  constructor(partition, disk, merge) {
    super()
    this.#partition = partition
    this.#disk = disk
    this.#status = statusOf(disk.state)
    disk.onChange = (keys) => this.#announce(keys)
    // A connection may be dead after any of these, and the tab that syncs may be frozen.
    const takeOver = () => this.#term.abort()
    const untilClosed = { signal: disk.closed }
    for (const type of ['online', 'offline']) globalThis.addEventListener(type, takeOver, untilClosed)
    globalThis.document?.addEventListener('visibilitychange', () => document.hidden || takeOver(), untilClosed)
    disk.closed.addEventListener('abort', takeOver)
    this.#lead(new Syncer(partition, disk, merge)).catch((error) => disk.close(error))
  }

  get status() {
    return this.#status
  }

  async get(sortKey) {
    return this.#itemOf(await this.#disk.read((step) => step.record(checkKey(sortKey))))
  }

  async entries() {
    const records = await this.#disk.read((step) => step.records())
    return records.filter(({ mine }) => mine.length).map((record) => [record.key, this.#itemOf(record)])
  }

  async set(sortKey, value) {
    const values = valuesOf(value)
    await this.#edit(sortKey, () => values)
  }

  async delete(sortKey) {
    await this.#edit(sortKey, () => [])
  }

  async update(sortKey, change) {
    await this.#edit(sortKey, (record) => valuesOf(change(this.#itemOf(record))))
  }

  async revert(sortKey) {
    await this.#edit(sortKey, ({ sent, forgotten, base }) => {
      if (!sent) return forgotten ?? base
      throw new Conflict(`the store may have the edit of ${JSON.stringify(sortKey)} already: sync first`, { code: 'Sent' })
    })
  }

  async sync(options) {
    const { signal } = checked('sync', options, ['signal'])
    const ticket = await this.#disk.write(({ state }) => {
      retry(state, PASSING_REFUSALS)
      return ++state.asked
    })
    await this.#disk.until(() => this.#disk.state.answered >= ticket || this.#disk.state.failed?.asked >= ticket, signal)
    if (this.#disk.state.answered >= ticket) return
    const { name, code, message } = this.#disk.state.failed.error
    throw new ({ Denied, InvalidRequest, Unavailable }[name] ?? K2VError)(message, { code })
  }

  close() {
    this.#disk.close()
  }

  async erase(options) {
    const { discardUnsent } = checked('erase', options, ['discardUnsent'])
    const { receipt, receiptEtag, batch } = await this.#disk.erase(({ unsent }) => {
      if (!unsent || discardUnsent) return
      throw new Conflict(`only this device has the edits of ${unsent} items: sync, or pass \`discardUnsent\``, { code: 'Unsent' })
    })
    if (receiptEtag === 'absent' && !batch) return
    await this.#partition.delete(receipt, { signal: AbortSignal.timeout(FAREWELL_TIMEOUT) }).catch(() => {})
  }

  #edit(sortKey, change) {
    if (checkKey(sortKey).startsWith(RECEIPTS)) throw new InvalidRequest(`keys that begin with ${RECEIPTS} are LocalCopy's own`)
    return this.#disk.write(async (step) => {
      const record = await step.record(sortKey)
      step.store(record, { mine: change(record) })
    })
  }

  #itemOf({ key, mine, unsent }) {
    return Object.assign(new Content(this.#partition.key, { sk: key, v: mine }), { isUnsent: Boolean(unsent) })
  }

  #announce(keys) {
    const status = statusOf(this.#disk.state)
    if (!keys.length && JSON.stringify(status) === JSON.stringify(this.#status)) return
    this.#status = status
    this.dispatchEvent(Object.assign(new Event('change'), { keys }))
  }

  /** One tab syncs: the one that was opened or shown last. The others wait in line. */
  async #lead(syncer) {
    for (let steal = true; !this.#disk.closed.aborted; ) {
      const { signal } = (this.#term = new AbortController())
      let running
      try {
        await navigator.locks.request(this.#disk.name, steal ? { steal } : { signal }, () => (running = syncer.run(signal)))
      } catch (error) {
        if (error.name !== 'AbortError') throw error
      }
      steal = signal.aborted
      this.#term.abort()
      await running
    }
  }
}

function statusOf({ live, offline, unsent, refused, error }) {
  const refusals = [...refused].map(([sortKey, error]) => ({ sortKey, error }))
  return { live, offline, unsent, refused: refusals, error: error ?? refusals.at(-1)?.error }
}

function retry({ refused }, codes) {
  for (const [key, { code }] of refused) if (codes.includes(code)) refused.delete(key)
}

/** What tabs can share of an error. */
function summaryOf({ name, code, message }) {
  return { name, code: typeof code === 'string' ? code : '', message }
}

// --- Values. An item's values are a sorted list in base64: none if it is deleted, and several in a conflict.

function valuesOf(value) {
  return value === DELETE ? [] : [encodeValue(value)]
}

function sorted(values) {
  return [...new Set(values)].sort()
}

function same(a, b) {
  return a.length === b.length && a.every((value, index) => value === b[index])
}

/** What the user sees after the store has gone from `base` to `theirs`. `merge` takes and returns lists, and may be absent. */
function reconcile(base, mine, theirs, merge) {
  if (same(theirs, base)) return mine
  if (merge) {
    const fold = (values) => values.slice(1).reduce((merged, value) => merge([], merged, [value]), values.slice(0, 1))
    try {
      const [old, ours, others] = [base, mine, theirs].map(fold)
      if (same(ours, old)) return others
      if (same(others, old) || !(ours.length || others.length)) return ours
      // Also if they are equal: two devices that each add 1 have made two edits.
      return merge(old, ours, others)
    } catch (error) {
      console.error('troupe-k2v: `merge` has failed, so both values stay:', error)
    }
  }
  if (same(mine, base)) return theirs
  return sorted([...theirs, ...mine.filter((value) => mine.length === 1 || !base.includes(value))])
}

/** The next write of an unsent item, and the values that it leaves. A conflict includes its base, and grows by one sibling. */
function nextWrite({ key, mine, base, etag }) {
  if (mine.length <= 1) return { entry: { sk: key, v: mine[0] ?? null, if: etag }, values: mine }
  const sibling = mine.find((value) => !base.includes(value))
  return { entry: { sk: key, v: sibling }, values: sorted([...base, sibling]) }
}

// --- Syncing

/** Repeats settle, pull and push. No watch is open while a batch is unsettled, so none shows a state from before a push. */
class Syncer {
  #partition
  #disk
  #merge
  #id = randomName()
  #failures = 0
  #retryRefusedAt = 0
  /** The items of batches that failed, oldest first, each with the size of its next batch. They yield to all others. */
  #suspects = new Map()

  constructor(partition, disk, merge) {
    this.#partition = partition
    this.#disk = disk
    this.#merge = merge
  }

  async run(signal) {
    for (let isNew = true; !signal.aborted; isNew = false) {
      const { asked } = this.#disk.state
      try {
        await this.#disk.write(({ state }) => Object.assign(state, { leader: this.#id }, isNew && { live: false }))
        await this.#settle(signal)
        await this.#pull(signal)
        await this.#push(signal)
      } catch (error) {
        if (!signal.aborted) await this.#backOff(error, asked, signal).catch(() => {})
      }
    }
  }

  /** A local transaction that fails if another tab has taken over. */
  #write(work) {
    return this.#disk.write((step) => {
      if (step.state.leader !== this.#id) throw new Error('another tab syncs now')
      return work(step)
    })
  }

  /** `asked` counts the calls of `sync` from before the attempt. Later ones get an attempt of their own. */
  async #backOff(error, asked, signal) {
    const failure = { live: false, offline: isTransient(error), error: summaryOf(error) }
    const lasting = !failure.offline && error.status !== 429 && { failed: { asked, error: failure.error } }
    await this.#write(({ state }) => Object.assign(state, failure, lasting)).catch(() => this.#disk.show(failure))
    await this.#disk.until(() => false, signal, (error.retryAfter ?? 0) * 1000)
    const bound = Math.min(BACKOFF.longest, BACKOFF.base * 2 ** this.#failures++)
    await this.#disk.until(() => this.#disk.state.asked > asked, signal, Math.random() * bound)
  }

  /** Learns the fate of a batch whose answer was not seen. First it overwrites the receipt, so that no late copy applies. */
  async #settle(signal) {
    const { batch, receipt, receiptEtag } = this.#disk.state
    if (!batch) return
    let changed = [receipt]
    try {
      await this.#partition.transact([{ sortKey: receipt, set: randomName(), condition: receiptEtag }], { signal })
    } catch (error) {
      const isOverdue = (error instanceof Denied || error.status === 507) && Date.now() > batch.time + BATCH_LIFE
      if (!(error instanceof PreconditionFailed) && !isOverdue) throw error
      if (isOverdue) changed = []
    }
    const isApplied = (await this.#partition.get(receipt, { signal })).texts().includes(batch.id)
    if (!isApplied) this.#suspect(batch.keys)
    await this.#finish(batch, { isApplied, changed })
  }

  /** Applies the store's changes. It returns when the copy has caught up, and there is a reason to push or to reconnect. */
  async #pull(signal) {
    const { cursor, asked } = this.#disk.state
    const [over, inbox] = [new AbortController(), []]
    let [isReady, failure] = [false, undefined]
    const fail = (error) => {
      throw error
    }
    const listen = async () => {
      for await (const change of this.#partition.watch({ since: cursor, prune: true, onInterruption: fail, signal: over.signal })) {
        inbox.push(change)
        this.#disk.notify()
      }
    }
    listen().catch((error) => {
      failure = error
      this.#disk.notify()
    })
    const isDue = ({ cursor, unsent, refused, asked: latest }) => isReady && (!cursor || unsent > refused.size || latest > asked)
    try {
      while (!isDue(this.#disk.state)) {
        await this.#disk.until(() => inbox.length || failure || isDue(this.#disk.state), signal, REFUSAL_PAUSE)
        if (failure && !inbox.length) throw failure
        const changes = inbox.splice(0)
        for (const { kind } of changes) if (kind === 'ready' || kind === 'reset') isReady = kind === 'ready'
        if (changes.length || !isDue(this.#disk.state)) await this.#write((step) => this.#apply(step, changes, isReady, asked))
        this.#failures = 0
      }
    } finally {
      over.abort()
    }
  }

  async #apply(step, changes, isReady, asked) {
    const { state } = step
    let keys
    for (const change of changes) {
      if (change.kind === 'reset') await step.forgetBases()
      if (change.kind === 'item') await this.#receive(step, change.item.sortKey, change.item)
      if (change.kind === 'prune') {
        keys ??= await step.keys()
        for (const key of new Set([...keys, ...state.awaited, state.receipt])) {
          if (change.isDeleted(key)) await this.#receive(step, key)
        }
      }
      state.cursor = change.cursor
    }
    Object.assign(state, { live: isReady, offline: false, error: undefined })
    if (!isReady) return
    // An expiry may be reported late. If any other known change is missing, the store has gone back without noticing.
    for (const key of state.awaited) if ((await step.record(key)).expires) await this.#receive(step, key)
    if (state.awaited.size) Object.assign(state, { cursor: undefined, live: false })
    if (performance.now() > this.#retryRefusedAt) {
      this.#retryRefusedAt = performance.now() + REFUSAL_PAUSE
      state.refused.clear()
    }
    if (state.cursor && state.unsent === state.refused.size) state.answered = asked
  }

  /** Takes in the store's state of one item. Without `item`, it is deleted. */
  async #receive(step, key, item) {
    const theirs = sorted(item?.values.map(encodeValue) ?? [])
    const etag = theirs.length ? item.etag : 'absent'
    step.state.awaited.delete(key)
    if (key === step.state.receipt) step.state.receiptEtag = etag
    if (key.startsWith(RECEIPTS)) return
    const contentOf = (v) => new Content(this.#partition.key, { sk: key, v })
    const merge = this.#merge && ((...sides) => valuesOf(this.#merge(...sides.map(contentOf))))
    const record = await step.record(key)
    const isIntact = record.forgotten && (same(theirs, record.forgotten) || same(theirs, record.mine))
    const mine = isIntact ? record.mine : reconcile(record.base, record.mine, theirs, merge)
    step.store(record, { mine, base: theirs, etag, forgotten: undefined, expires: item?.expires.some(Boolean) })
  }

  async #push(signal) {
    const { batch, entries } = await this.#write((step) => this.#prepare(step))
    if (!batch) return
    const caller = Partition.callerOf(this.#partition)
    let outcome = { isApplied: true }
    try {
      await write(caller, entries.map((entry) => ({ pk: this.#partition.key, ...entry })), signal)
    } catch (error) {
      if (error instanceof PreconditionFailed) outcome = { changed: error.failed.map(({ sortKey }) => sortKey) }
      else if (REFUSALS.includes(error.code) || error.status === 413) outcome = { refusal: summaryOf(error) }
      else throw error
      this.#suspect(outcome.changed ?? batch.keys)
    }
    await this.#finish(batch, outcome)
    await this.#disk.until(() => false, signal, BATCH_PAUSE * (0.5 + Math.random()))
  }

  /** Chooses the next batch. It is on the disk before it is sent. */
  async #prepare(step) {
    const { state } = step
    if (!state.cursor) return {}
    const unsent = new Set(await step.unsentKeys())
    for (const key of this.#suspects.keys()) if (!unsent.has(key)) this.#suspects.delete(key)
    const sendable = (keys) => [...keys].filter((key) => !state.refused.has(key))
    const [fresh, suspects] = [sendable(unsent).filter((key) => !this.#suspects.has(key)), sendable(this.#suspects.keys())]
    const keys = fresh.length ? fresh.slice(0, BATCH_MAX.items) : suspects.slice(0, this.#suspects.get(suspects[0]))
    const entries = []
    let bytes = 0
    for (const key of keys) {
      const record = await step.record(key)
      const { entry, values } = nextWrite(record)
      bytes += entry.v?.length ?? 0
      if (entries.length && bytes > BATCH_MAX.bytes) break
      entries.push(entry)
      step.store(record, { sent: values })
    }
    if (!entries.length) return {}
    const batch = (state.batch = { id: randomName(), time: Date.now(), keys: entries.map(({ sk }) => sk) })
    return { batch, entries: [...entries, { sk: state.receipt, v: encodeValue(batch.id), if: state.receiptEtag }] }
  }

  /** Stores a batch's outcome. The next pull must report the keys that are now known to have `changed` in the store. */
  #finish({ keys }, { isApplied, changed = [], refusal }) {
    return this.#write(async (step) => {
      const { state } = step
      for (const key of keys) {
        const record = await step.record(key)
        const applied = isApplied && { base: record.sent, forgotten: undefined, expires: false }
        step.store(record, { ...applied, sent: undefined })
        const isUnedited = !same(record.mine, record.base) && same(nextWrite(record).values, record.sent)
        if (refusal && keys.length === 1 && isUnedited) state.refused.set(key, refusal)
      }
      state.awaited = new Set(isApplied ? [...keys, state.receipt] : changed)
      state.batch = undefined
    })
  }

  /** Halves the batches of these items, until the one that fails is alone. */
  #suspect(keys) {
    for (const key of keys) {
      this.#suspects.delete(key)
      this.#suspects.set(key, Math.ceil(keys.length / 2))
    }
  }
}

// --- IndexedDB

/** The database of one copy: a record for each item, and one `state`. Tabs share nothing else. */
class Disk {
  /** As of this tab's last transaction. */
  state
  onChange
  #database
  #channel
  #closing = new AbortController()
  #waiters = new Set()

  static async open(name, partitionKey) {
    const request = indexedDB.open(name, 1)
    request.onupgradeneeded = () => {
      request.result.createObjectStore('items', { keyPath: 'key' }).createIndex('unsent', 'unsent')
      request.result.createObjectStore('state')
    }
    const disk = new Disk(name, await resultOf(request))
    const fresh = { partitionKey, receipt: RECEIPTS + randomName(), receiptEtag: 'absent', awaited: new Set() }
    Object.assign(fresh, { unsent: 0, refused: new Map(), asked: 0, answered: 0 })
    const begin = ({ state }) => {
      if (state.partitionKey !== partitionKey) throw new InvalidRequest('`name` belongs to the copy of another partition')
      Object.assign(state, { live: false, offline: false, error: undefined })
    }
    await disk.#transact('readwrite', begin, fresh).catch((error) => {
      disk.close()
      throw error
    })
    return disk
  }

  constructor(name, database) {
    this.name = name
    this.closed = this.#closing.signal
    this.#database = database
    // Another tab erases the copy, or the browser has taken its storage away.
    database.onversionchange = database.onclose = () => this.close()
    this.#channel = new BroadcastChannel(name)
    this.#channel.onmessage = ({ data: keys }) => this.read((step) => (step.changed = new Set(keys))).catch(() => {})
  }

  read(work) {
    return this.#transact('readonly', work)
  }

  /** `work` gets a `Step`, and may await only its methods. */
  write(work) {
    return this.#transact('readwrite', work)
  }

  /** Erases everything unless `check` throws, and returns the last state. */
  async erase(check) {
    const state = await this.write((step) => {
      check(step.state)
      return step.erase()
    })
    this.close()
    // It is empty already, so there is no need to wait for a frozen tab.
    await new Promise((end) => Object.assign(indexedDB.deleteDatabase(this.name), { onsuccess: end, onerror: end, onblocked: end }))
    return state
  }

  close(reason = new InvalidRequest('the local copy was closed or erased: open it again', { code: 'Closed' })) {
    if (this.closed.aborted) return
    this.#closing.abort(reason)
    this.#database.close()
    this.#channel.close()
    this.show({ live: false, error: summaryOf(reason) })
  }

  /** Changes the status in this tab only. */
  show(fields, keys = []) {
    this.state = { ...this.state, ...fields }
    this.onChange?.(keys)
    this.notify()
  }

  notify() {
    for (const wake of this.#waiters) wake()
  }

  /** Waits until `test` holds, which is tried at each `notify`, or for at most `time`. */
  async until(test, signal, time) {
    let [isOver, wake] = [false, undefined]
    const waiter = () => wake()
    const timeOut = () => {
      isOver = true
      wake()
    }
    const timer = time === undefined ? undefined : setTimeout(timeOut, time)
    this.#waiters.add(waiter)
    signal?.addEventListener('abort', waiter)
    try {
      for (;;) {
        signal?.throwIfAborted()
        this.closed.throwIfAborted()
        if (isOver || test()) return
        await new Promise((resolve) => (wake = resolve))
      }
    } finally {
      clearTimeout(timer)
      this.#waiters.delete(waiter)
      signal?.removeEventListener('abort', waiter)
    }
  }

  async #transact(mode, work, fresh) {
    this.closed.throwIfAborted()
    const transaction = this.#database.transaction(['items', 'state'], mode, { durability: 'strict' })
    const ended = new Promise((resolve) => (transaction.oncomplete = transaction.onabort = resolve))
    const states = transaction.objectStore('state')
    const step = new Step(transaction.objectStore('items'), (await resultOf(states.get(0))) ?? fresh)
    if (!fresh && step.state?.receipt !== this.state.receipt) {
      this.close()
      throw this.closed.reason
    }
    let result
    try {
      result = await work(step)
      if (mode === 'readwrite') {
        step.state ? states.put(step.state, 0) : states.clear()
        // Before the commit, which this tab may not outlive. The other tabs' reads wait for it.
        if (!this.closed.aborted) this.#channel.postMessage([...step.changed])
        transaction.commit()
      }
    } catch (error) {
      if (!transaction.error) transaction.abort()
      throw error
    }
    if ((await ended).type === 'abort') throw transaction.error
    if (step.state && !this.closed.aborted) {
      this.state = step.state
      this.show({}, [...step.changed])
    }
    return result
  }
}

/**
 * One local transaction. A record has `mine`, which the user sees, and `base`, which the store had at `etag`. While it is in
 * a batch, `sent` has what that would make of the item. `forgotten` is the base from a history that the store has lost.
 */
class Step {
  /** The keys of the items that the user sees differently now. */
  changed = new Set()
  #items

  constructor(items, state) {
    this.#items = items
    this.state = state
  }

  async record(key) {
    return (await resultOf(this.#items.get(key))) ?? { key, mine: [], base: [], etag: 'absent', unsent: 0 }
  }

  records() {
    return resultOf(this.#items.getAll())
  }

  keys() {
    return resultOf(this.#items.getAllKeys())
  }

  unsentKeys() {
    return resultOf(this.#items.index('unsent').getAllKeys(1))
  }

  store(old, changes) {
    const { state } = this
    const record = { ...old, ...changes }
    record.unsent = Number(Boolean(record.sent) || !same(record.mine, record.base))
    state.unsent += record.unsent - old.unsent
    const isEdited = !same(record.mine, old.mine)
    if (isEdited || record.unsent !== old.unsent) this.changed.add(record.key)
    if (isEdited || !record.unsent) state.refused.delete(record.key)
    if (record.base.join().length < old.base.join().length) retry(state, ['QuotaExceeded'])
    if (record.unsent || record.mine.length || record.forgotten) this.#items.put(record)
    else this.#items.delete(record.key)
  }

  /** From here on, the copy and the store meet as if for the first time. */
  async forgetBases() {
    for (const record of await this.records()) {
      if (record.base.length) this.store(record, { base: [], etag: 'absent', forgotten: record.base, expires: false })
    }
    Object.assign(this.state, { receiptEtag: 'absent', awaited: new Set() })
  }

  erase() {
    const { state } = this
    this.#items.clear()
    this.state = undefined
    return state
  }
}

function resultOf(request) {
  return new Promise((resolve, reject) => {
    request.onsuccess = () => resolve(request.result)
    request.onerror = () => reject(request.error)
  })
}
