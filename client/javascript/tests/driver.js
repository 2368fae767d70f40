// The driver for tests/clients/python_js/behaviours, whose `remote.py` describes the protocol. It
// uses nothing but the web platform. behaviours.js and in_browser.py carry its messages.

import * as k2v from 'troupe-k2v'

const LISTINGS = ['items', 'pages', 'keys', 'partitions']
const OPTION_NAMES = { timeout: 'timeoutSeconds', deadline: 'deadlineSeconds' }
const trueNow = Date.now

const camelCase = (name) => name.replace(/_(.)/g, (_, letter) => letter.toUpperCase())
const snakeCase = (name) => name.replace(/[A-Z]/g, (letter) => `_${letter.toLowerCase()}`)
const mapEntries = (object, convert) => Object.fromEntries(Object.entries(object).map(convert))

/** What stops each watch and each loop over jobs. */
const controllers = new WeakMap()

function stoppable(open) {
  const controller = new AbortController()
  const stream = open(controller.signal)
  controllers.set(stream, controller)
  return stream
}

/** The steps that are not simply a method. Each gets its object and its options first. */
const STEPS = {
  Bucket(_, { traceparent, trust: _trust, ...options }, bucket, endpoints, credentials) {
    if (traceparent) options.traceparent = () => traceparent
    return new k2v.Bucket({ bucket, endpoints, credentials, ...options })
  },
  Lock: (_, options, items, name) => new k2v.Lock(items, name, options),
  Queue: (_, options, items) => new k2v.Queue(items, options),
  RateLimit: (_, options, items) => new k2v.RateLimit(items, options),
  fromUrl: (_, __, url) => new k2v.Bucket({ url }),
  setClockError: (_, __, seconds) => void (Date.now = () => trueNow() + seconds * 1000),

  update: (items, expiry, key, change) => items.update(key, (item) => change(item.values), expiry),
  resolve: (items, expiry, key, merge) => items.resolve(key, (item) => merge(item.values), expiry),
  isHeld: (held) => held.isHeld,
  watch: (on, options, ...keys) => stoppable((signal) => on.watch(...keys, { ...options, signal })),
  next: async (stream) => (await stream.next()).value,

  async acquire(lock, options) {
    try {
      return await lock.acquire(options)
    } catch (error) {
      if (!(error instanceof k2v.LockTimeout)) throw error
    }
  },

  jobs(queue, { until }) {
    const jobs = stoppable((signal) => queue.jobs({ signal }))
    until?.().then(() => controllers.get(jobs).abort())
    return jobs
  },

  /** A bucket needs no closing. */
  async close(stream) {
    await stream.return?.()
    controllers.get(stream)?.abort()
  },
}

function operation({ action, value, by, ...rest }) {
  const fields = {
    check: {},
    set: { set: value },
    delete: { delete: true },
    incr: { add: by },
    enqueue: { enqueue: value },
    requeue: { requeue: true },
  }
  return { ...fields[action], ...rest }
}

export class Driver {
  #send
  #objects = []
  #questions = []

  /** `send` takes a line for the scenarios. */
  constructor(send) {
    this.#send = (message) => send(`${JSON.stringify(message)}\n`)
  }

  /** Takes a line of the scenarios. */
  receive(line) {
    const message = JSON.parse(line)
    if (!message.steps) return this.#questions[message.answer](message)
    for (const step of message.steps) {
      this.#call(step).then(
        (value) => this.#send({ step: step.step, value: this.#encode(value) }),
        (error) => this.#send({ step: step.step, error: this.#describe(error) }),
      )
    }
  }

  async #call(step) {
    const name = camelCase(step.call)
    const target = this.#decode(step.on)
    const args = this.#decode(step.args)
    const options = this.#decodeFields(step.options)
    if (step.cutoff !== null) options.signal = AbortSignal.timeout(step.cutoff * 1000)
    if (options.onInterruption) {
      const { number } = step.options.on_interruption
      options.onInterruption = (error) =>
        this.#send({ function: number, argument: this.#describe(error) })
    }

    if (STEPS[name]) return STEPS[name](target, options, ...args)
    // A method without options refuses a further argument.
    if (Object.keys(options).length) args.push(options)
    const result = target[name](...args)
    if (!LISTINGS.includes(name)) return result

    const elements = []
    for await (const element of result) elements.push(element)
    return elements
  }

  async #ask(number, argument) {
    const answer = await new Promise((resolve) => {
      const question = this.#questions.push(resolve) - 1
      this.#send({ function: number, question, argument: this.#encode(argument) })
    })
    if (answer.error) throw Object.assign(new Error(answer.error), { name: 'FunctionFailed' })
    return this.#decode(answer.value)
  }

  #decodeFields(fields) {
    const convert = ([name, field]) => [OPTION_NAMES[name] ?? camelCase(name), this.#decode(field)]
    return mapEntries(fields, convert)
  }

  #decode(value) {
    if (Array.isArray(value)) return value.map((element) => this.#decode(element))
    if (!value?.$) return value

    const { $: kind, ...encoded } = value
    const fields = this.#decodeFields(encoded)
    const kinds = {
      object: () => this.#objects[fields.handle],
      partition: () => fields.bucket.partition(fields.key),
      function: () => (argument) => this.#ask(fields.number, argument),
      // A view that does not begin with its buffer.
      bytes: () => Uint8Array.from(` ${atob(fields.base64)}`, (c) => c.charCodeAt(0)).subarray(1),
      integer: () => BigInt(fields.digits),
      delete: () => k2v.DELETE,
      never: () => k2v.NEVER,
      credentials: () => fields,
      write: () => fields,
      op: () => operation(fields),
    }
    return kinds[kind]()
  }

  #encode(value) {
    if (Array.isArray(value)) return value.map((element) => this.#encode(element))
    if (typeof value === 'bigint') return { $: 'integer', digits: `${value}` }
    if (value instanceof Uint8Array) {
      const characters = value.reduce((text, byte) => text + String.fromCharCode(byte), '')
      return { $: 'bytes', base64: btoa(characters) }
    }
    if (typeof value !== 'object' || value === null) return value ?? null

    const fields = { handle: this.#objects.push(value) - 1 }
    for (const name of [...Object.keys(value), ...('exists' in value ? ['exists'] : [])]) {
      if (typeof value[name] !== 'function') fields[snakeCase(name)] = this.#encode(value[name])
    }
    return fields
  }

  #describe(error) {
    if (error.name === 'TimeoutError') return { name: 'Cancelled', message: '' }
    const message = error instanceof k2v.K2VError ? error.message : error.stack
    return { ...this.#encode(error), name: error.name, message, cause: error.cause?.name }
  }
}
