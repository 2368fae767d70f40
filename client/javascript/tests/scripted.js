// The driver for tests/clients/python_js/scripted, whose `trial.py` describes the protocol. It
// replaces the clocks and the sockets that the client uses, and therefore runs in its own process.

import { spawn } from 'node:child_process'
import http from 'node:http'
import process from 'node:process'
import { createInterface } from 'node:readline'
import { Duplex } from 'node:stream'
import { setImmediate as nextTurn } from 'node:timers/promises'
import { fileURLToPath } from 'node:url'
import {
  Bucket,
  Conflict,
  DELETE,
  Denied,
  K2VError,
  Lock,
  NEVER,
  Queue,
  RateLimit,
} from 'troupe-k2v'

const NODES = fileURLToPath(new URL('../../../tests/clients/python_js/scripted', import.meta.url))

const ERRORS = {
  SlowDown: 'slow_down',
  Unavailable: 'unavailable',
  OutcomeUnknown: 'unknown',
  Denied: 'denied',
  InvalidRequest: 'invalid',
  PreconditionFailed: 'precondition',
  Conflict: 'precondition',
  LockLost: 'lock_lost',
  LeaseLost: 'lease_lost',
}

const CONSTANTS = { never: NEVER, delete: DELETE }

const OPERATIONS = {
  check: { condition: 'exists' },
  get: { get: true },
  set: { set: 'x' },
  delete: { delete: true },
  pop: { delete: true, get: true },
  incr: { add: 1 },
  touch: { touch: true, expiresIn: NEVER },
  enqueue: { enqueue: 'x' },
}

const CONNECTION_FAILURES = {
  refused: { syscall: 'connect' },
  untrusted: { code: 'ERR_TLS_CERT_ALTNAME_INVALID' },
}

/** The client waits for at most so many turns of the event loop in a row. */
const TURNS_UNTIL_IDLE = 4

/** Virtual time in milliseconds. It moves when nothing else is left to do. */
const clock = {
  now: 0,
  wallOffset: 1.8e12,
  timers: new Set(),

  set(run, ms, repeats) {
    // Like a real timer, which also fires at once if its time does not fit into 31 bits.
    const wait = ms >= 1 && ms < 2 ** 31 ? ms : 1
    const timer = { run, at: this.now + wait, repeats: repeats && wait }
    this.timers.add(timer)
    return timer
  },

  /** Fires the timers of the next instant in one turn of the event loop. */
  advance() {
    if (!this.timers.size) throw new Error('all tasks wait for ever')
    this.now = Math.min(...Array.from(this.timers, ({ at }) => at))
    for (const timer of this.timers) {
      if (timer.at > this.now) continue
      if (timer.repeats) timer.at += timer.repeats
      else this.timers.delete(timer)
      timer.run()
    }
  },
}

/** The other process. */
const nodes = {
  process: spawn('python3', ['-B', NODES, 'JavaScript'], { stdio: ['pipe', 'pipe', 'inherit'] }),
  questions: [],
  lastAnswer: undefined,

  tell(event, fields) {
    const line = JSON.stringify({ event, at: clock.now / 1000, wall: Date.now() / 1000, ...fields })
    this.process.stdin.write(`${line}\n`)
  },

  ask(event, fields) {
    this.tell(event, fields)
    return (this.lastAnswer = new Promise((resolve) => this.questions.push(resolve)))
  },

  /** Resolves when the client waits only for timers. */
  async idle() {
    for (let turns = 0; turns < TURNS_UNTIL_IDLE; turns++) {
      await nextTurn()
      if (!this.questions.length) continue
      await this.lastAnswer
      turns = -1
    }
  },
}

class Socket extends Duplex {
  connecting = true
  #connection
  #request = ''
  #timer

  constructor({ host }) {
    super()
    this.#connection = nodes.ask('connect', { endpoint: Number(host.slice('node'.length)) })
    this.#connection.then(async (connection) => {
      if (connection === 'unplugged') return
      await nextTurn()
      this.connecting = false
      if (!CONNECTION_FAILURES[connection]) return this.emit('connect')
      this.destroy(Object.assign(new Error(connection), CONNECTION_FAILURES[connection]))
    })
  }

  setTimeout() {}

  setKeepAlive() {}

  ref() {}

  unref() {}

  _read() {}

  async _write(chunk, _, written) {
    if (typeof await this.#connection === 'string') return
    this.#request += chunk
    const [head, body] = this.#request.split('\r\n\r\n')
    const length = Number(/^content-length: (\d+)/im.exec(head)?.[1] ?? 0)
    if (chunk.length && body.length === length) this.#goOn('request', { text: this.#request })
    written()
  }

  _destroy(error, destroyed) {
    clearTimeout(this.#timer)
    destroyed(error)
  }

  async #goOn(event, fields) {
    const { text, wait } = await nodes.ask(event, { connection: await this.#connection, ...fields })
    if (this.destroyed) return
    if (text) this.push(text)
    if (wait) this.#timer = setTimeout(() => this.#goOn('resume'), wait * 1000)
    else this.push(null)
  }
}

function replaceTheSystem() {
  globalThis.setTimeout = (run, ms) => clock.set(run, ms, false)
  globalThis.setInterval = (run, ms) => clock.set(run, ms, true)
  globalThis.clearTimeout = globalThis.clearInterval = (timer) => void clock.timers.delete(timer)
  performance.now = () => clock.now
  Date.now = () => Math.floor(clock.now + clock.wallOffset)
  // Otherwise a pause would also end in real time.
  delete Atomics.waitAsync
  http.Agent.prototype.createConnection = (options) => new Socket(options)
}

const sleep = (seconds) => new Promise((resolve) => setTimeout(resolve, seconds * 1000))
const camelCase = (name) => name.replace(/_(.)/g, (_, letter) => letter.toUpperCase())
const note = (text) => nodes.tell('note', { text })
const report = (error) => note(`reported ${ERRORS[error.name]}`)

function optionsOf(options) {
  const convert = ([name, value]) => [camelCase(name), CONSTANTS[value] ?? value]
  return Object.fromEntries(Object.entries(options).map(convert))
}

/** A result in the form that all drivers give it. */
function plain(result) {
  if (Array.isArray(result)) return result.map(plain)
  if (result?.attempts) return `${result.name}#${result.attempts}`
  return result?.texts?.().join() ?? result?.etag ?? result?.partitionKey ?? result ?? null
}

/** The steps that are not simply a method of the partition. Each gets its options first. */
function stepsOn(bucket, { lease, max_attempts: maxAttempts }) {
  const items = bucket.partition('p')
  const leasing = { lease, onInterruption: report }
  const lock = new Lock(items, 'lock', leasing)
  const deadLetters = maxAttempts && { maxAttempts, deadLetter: bucket.partition('dead') }
  const queue = new Queue(items, { ...leasing, ...deadLetters })
  const rate = new RateLimit(items, { limit: 2, window: 10 })
  let held, jobs

  return {
    sleep: (_, seconds) => sleep(seconds),
    moveWallClock: (_, seconds) => void (clock.wallOffset += seconds * 1000),
    poll: ({ timeout }, key, token) => items.poll(key, token, { timeoutSeconds: timeout }),
    partitions: (options) => bucket.partitions(options),
    deletePartitions: (_, prefix) => bucket.deletePartitions(prefix),
    revoke: ({ subject }, prefix) => bucket.revoke(prefix ?? { subject }),
    forgetHits: (_, key) => rate.reset(key),
    isHeld: () => held.isHeld,
    renew: () => held.renew(),
    release: () => held.release(),
    put: async (options, value) => void (await queue.put(value, options)),
    takeJobs: async (options) => (jobs = await queue.take(options)),
    ack: () => jobs[0].ack(),
    retry: (options) => jobs[0].retry(options),
    extend: (options) => jobs[0].extend(options),

    async update({ deletes, ...expiry }, key) {
      const change = (item) => {
        note('change')
        return deletes ? DELETE : `${plain(item)}+`
      }
      await items.update(key, change, expiry)
    },

    async resolve(expiry, key) {
      await items.resolve(key, (item) => item.texts().join('+'), expiry)
    },

    write(_, ...entries) {
      const convert = ({ key, ...rest }) => ({
        partitionKey: 'p',
        sortKey: key,
        ...optionsOf(rest),
      })
      return bucket.write(entries.map(convert))
    },

    async transact(_, ...operations) {
      await items.transact(operations.map(([name, sortKey]) => ({ sortKey, ...OPERATIONS[name] })))
    },

    async hit(options, key) {
      const { allowed, remaining } = await rate.hit(key, options)
      return [allowed, remaining]
    },

    async watch(options, count, ...keys) {
      const seen = []
      for await (const change of items.watch({ ...options, onInterruption: report })) {
        if (change.kind === 'item') seen.push(change.item.sortKey)
        if (change.kind === 'reset') seen.push(`reset ${change.reason}`)
        if (change.kind === 'prune') {
          seen.push(['prune', ...keys.filter((key) => change.isDeleted(key))].join(' '))
        }
        if (change.kind === 'ready') seen.push('ready')
        if (seen.length === count) break
      }
      return seen
    },

    hold({ fails }, seconds) {
      return lock.hold(async () => {
        await sleep(seconds)
        if (fails) throw new Conflict('the work has failed')
      })
    },

    async acquire(options) {
      try {
        held = await lock.acquire(options)
        return held.fencingToken
      } catch (error) {
        if (error.name !== 'LockTimeout') throw error
      }
    },

    async work({ then = 'ack', stopAfter, extends: lease }, count, seconds) {
      const stop = new AbortController()
      if (stopAfter) sleep(stopAfter).then(() => stop.abort())
      const worked = []
      for await (const job of queue.jobs({ signal: stop.signal })) {
        if (lease) await job.extend({ lease })
        await sleep(seconds)
        if (worked.push([plain(job), then === 'leave' ? null : await job[then]()]) === count) break
      }
      return worked
    },
  }
}

async function runPlan({ tasks, options }) {
  const key = { accessKeyId: 'id', secretAccessKey: 'secret' }
  let serial = 0
  const renew = async () => {
    const sessionToken = `s${++serial}`
    const accessKeyId = options.replaces_key ? `id${serial}` : 'id'
    if (options.backend?.length) {
      note('asked')
      const [seconds, outcome] = options.backend.shift()
      await sleep(seconds)
      if (outcome === 'fails') throw new Error('the backend is down')
      if (outcome === 'denies') throw new Denied('signed out')
    }
    return { ...key, accessKeyId, sessionToken }
  }
  const bucket = new Bucket({
    bucket: 'b',
    endpoints: Array.from({ length: options.endpoints }, (_, index) => `http://node${index}`),
    credentials: options.renewable ? renew : key,
    deadlineSeconds: options.deadline,
    pipelining: options.pipelining ?? true,
  })
  const steps = stepsOn(bucket, options)

  const runStep = async ({ call, args, options }) => {
    const name = camelCase(call)
    const result =
      await (steps[name]
        ? steps[name](optionsOf(options), ...args)
        : bucket.partition('p')[name](...args, optionsOf(options)))
    if (!result?.[Symbol.asyncIterator]) return result
    const elements = []
    for await (const element of result) elements.push(element)
    return elements
  }

  let running = tasks.length
  tasks.forEach(async (ownSteps, task) => {
    for (const step of ownSteps) {
      try {
        nodes.tell('outcome', { task, value: plain(await runStep(step)) })
      } catch (error) {
        if (!(error instanceof K2VError)) throw error
        const { name, requestId: id } = error
        const message = `${error.message} ${error.cause?.message}`
        nodes.tell('outcome', { task, error: ERRORS[name], message, id })
      }
    }
    running--
  })

  for (await nodes.idle(); running; await nodes.idle()) clock.advance()
}

replaceTheSystem()
nodes.process.on('close', (status) => process.exit(status ?? 1))
createInterface(nodes.process.stdout).on(
  'line',
  (line) => nodes.questions.shift()(JSON.parse(line)),
)
for (;;) {
  const plan = await nodes.ask('next')
  clock.now = 0
  clock.timers.clear()
  // Backoffs are random, but a failing run must be reproducible, so use a seeded Lehmer generator.
  let state = JSON.stringify(plan).length * 7919
  Math.random = () => (state = (state * 48_271) % 0x7fff_ffff) / 0x7fff_ffff
  await runPlan(plan)
}
