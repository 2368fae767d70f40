// Manages credentials, chooses the endpoint, and retries failed calls.

import { isCredentials, isName, isPrintable } from './arguments.js'
import { Attempts } from './attempts.js'
import {
  ENDED_CREDENTIALS,
  fitsInPath,
  FOREIGN,
  inAnswer,
  isMovable,
  parsing,
  payloadOf,
  READ,
  refusal,
  search,
  TOKEN,
  uploadMs,
} from './call.js'
import { percentEncode, randomName } from './encoding.js'
import {
  Denied,
  InvalidRequest,
  isTransient,
  K2VError,
  PreconditionFailed,
  Unavailable,
} from './errors.js'
import { Exchange } from './exchange.js'
import { EMPTY_SHA256, sha256 } from './hashes.js'
import {
  BACKOFF_MS,
  CLOCK_SKEW_MAX_MS,
  DEADLINE_SECONDS,
  DENIED_RENEWAL_INTERVAL_MS,
  HEAD_START_MS,
  POLL_SILENCE_MAX_MS,
  PROBE_TIMEOUT_MS,
  SILENCE_MAX_MS,
  SURVEY_BACKOFF_MAX_MS,
  TIMEOUT_SECONDS,
  WAITED_MIN_MS,
  WATCH_SILENCE_MAX_MS,
} from './limits.js'
import { CallQueue, QueueProgress, UploadWindow } from './call-queue.js'
import { waits } from './outage.js'
import { Pipeliner } from './pipeline.js'
import { canonicalQuery, Signer } from './signer.js'
import { backoff, Overdue, pause, within } from './time.js'

/**
 * Sends the calls of one bucket. Calls go to the nearest endpoint, and fail over to another if that
 * endpoint fails or is silent. A poll, a watch or a take has a `waitMs`, which is how long the node
 * may keep the request open.
 */
export class Caller {
  #bucket
  #endpoints
  #current
  #source
  /** The promise of the running call to the application's credentials function, if any. */
  #asking
  /** The cached credentials. Undefined if calls must wait for the credentials function. */
  #atHand
  /** When an `AccessDenied` error last triggered a renewal of the credentials. */
  #deniedAt = -Infinity
  /**
   * Whether the server rejected the credentials, and they have not been renewed successfully since.
   */
  #isSuspect = false
  #region
  #timeoutMs
  #deadlineSeconds
  #traceparent
  /** How far the nodes' clocks are ahead of this machine's. */
  #clockOffsetMs = 0
  /**
   * Whether any node has ever responded. After that, a refused connection is treated as an outage
   * rather than a wrong address.
   */
  #knowsCluster = false
  #progress = new QueueProgress()
  #queue = new CallQueue()
  /**
   * A separate queue for calls that renew or end a lease, so that the lease does not expire while
   * they wait behind a burst of other calls.
   */
  #leaseQueue = new CallQueue()
  #uploadQueue = new CallQueue(new UploadWindow())
  /** The `Pipeliner` of each endpoint. Empty if pipelining is off. */
  #pipeliners = new Map()
  #surveyedAt
  #surveyBackoffMs = SILENCE_MAX_MS

  constructor(
    bucket,
    endpoints,
    credentials,
    { region, timeoutSeconds, deadlineSeconds, traceparent, pipelining = true },
  ) {
    this.#bucket = bucket
    this.#endpoints = endpoints
    this.#current = endpoints[0]
    this.#source = credentials
    if (typeof credentials !== 'function') this.#atHand = credentials
    this.#region = region ?? 'garage'
    this.#timeoutMs = Math.ceil((timeoutSeconds ?? TIMEOUT_SECONDS) * 1000)
    this.#deadlineSeconds = deadlineSeconds ?? DEADLINE_SECONDS.usual
    this.#traceparent = traceparent

    for (const endpoint of pipelining ? endpoints : []) {
      // A pipeline never waits for credentials. Each call does so itself, within its own time
      // limit.
      const prepare = async (call, timeoutMs) =>
        this.#atHand && this.#prepare(endpoint, call, timeoutMs)
      const recordNode = (headers) => this.#recordNode(headers)
      this.#pipeliners.set(endpoint, new Pipeliner(endpoint, prepare, recordNode))
    }
  }

  /**
   * Sends a call, with retries, and returns the result of `parse` for its successful response.
   * `call` is modified, so it must not be reused.
   *
   * If renewable credentials become invalid while the call is waiting for a change, the result of
   * `call.cutShort` is returned. A retry would start the whole wait again, so the caller makes a
   * new call for the remaining time instead.
   */
  call(call, parse) {
    return this.#inQueue(call, async (endpoint, attempts) => {
      // Only the first attempt is pipelined, so a fault that affects only pipelines costs one
      // attempt.
      const pipeliner = !attempts.count && mayBePipelined(call) && this.#pipeliners.get(endpoint)
      const shared = pipeliner && await pipeliner.send(call, attempts.timeoutMs())
      const answer = shared || await this.#askAlone(endpoint, call, attempts.timeoutMs())
      return this.#resultOf(call, answer, parse)
    })
  }

  /**
   * Sends a call whose response is an event stream, and returns its `Exchange` with the body
   * unread.
   */
  openStream(call) {
    return this.#inQueue(call, async (endpoint) => {
      const exchange = await this.#prepare(endpoint, call, WATCH_SILENCE_MAX_MS)
      await exchange.send()
      const { ok, headers } = exchange.response
      if (!ok) throw inAnswer(exchange.response, this.#refusal(call, await exchange.answer()))
      if (!headers.get('content-type')?.startsWith('text/event-stream')) {
        exchange.close()
        throw new Unavailable(`${endpoint.origin} does not serve event streams`, { code: FOREIGN })
      }
      this.#recordNode(headers)
      return exchange
    })
  }

  /**
   * Marks `endpoint` as failed, and switches to the next endpoint unless another call has already
   * switched.
   */
  avoid(endpoint) {
    endpoint.answeredAt = -Infinity
    this.#surveyBackoffMs = SILENCE_MAX_MS
    if (this.#current !== endpoint) return
    this.#current =
      this.#endpoints[(this.#endpoints.indexOf(endpoint) + 1) % this.#endpoints.length]
  }

  get bucket() {
    return this.#bucket
  }

  /** The endpoint that the next call will be sent to. */
  get endpoint() {
    return this.#current
  }

  /**
   * Marks the credentials for renewal. They remain in use until the renewal succeeds. Returns false
   * if they cannot be renewed, because the application gave no credentials function.
   */
  suspectCredentials() {
    this.#isSuspect = typeof this.#source === 'function'
    return this.#isSuspect
  }

  /**
   * Renews the credentials if they are marked for renewal. A failure of the credentials function is
   * ignored here, and is reported by the next call that the server rejects.
   */
  async renewSuspectCredentials(signal) {
    if (this.#atHand) await this.credentials(this.#timeoutMs, signal, true).catch(() => {})
  }

  /**
   * Returns the current time, corrected to the nodes' time if this machine's clock was found to be
   * wrong.
   */
  now() {
    return new Date(Date.now() + this.#clockOffsetMs)
  }

  /**
   * Returns the credentials, waiting up to `timeoutMs` for the application's credentials function
   * if needed. Concurrent callers share one call of that function, which continues even if they
   * time out.
   *
   * After `AccessDenied`, only a caller that passes `wasRefused` waits for the renewal. Other
   * callers keep using the old credentials.
   */
  async credentials(timeoutMs = this.#timeoutMs, signal = undefined, wasRefused = false) {
    if (this.#atHand && !(wasRefused && this.#isSuspect)) return this.#atHand
    return await within(timeoutMs, signal, () => (this.#asking ??= this.#ask())).catch((cause) => {
      signal?.throwIfAborted()
      if (cause instanceof Denied) throw cause
      const code = 'NoCredentials'
      throw cause instanceof Overdue
        ? new Unavailable('the credentials function has not returned in time', { code })
        : new Unavailable(`the credentials function failed: ${cause}`, { code, cause })
    })
  }

  /** Calls the application's credentials function, and validates and caches its result. */
  async #ask() {
    const provide = async (signal) => {
      const credentials = await this.#source({ signal })
      if (isCredentials(credentials)) return credentials
      throw new TypeError(
        'the credentials function must return `accessKeyId` (not a URL) and `secretAccessKey`',
      )
    }
    try {
      this.#atHand = await within(this.#timeoutMs, undefined, provide)
      this.#isSuspect = false
      return this.#atHand
    } catch (error) {
      if (error instanceof Denied) this.#atHand = undefined
      throw error
    } finally {
      this.#asking = undefined
    }
  }

  async presign(method, partitionKey, sortKey, seconds) {
    checkPartitionKey(partitionKey)
    const { origin, host } = this.#current
    const path = this.#path(partitionKey)
    const signer = new Signer(await this.credentials(), this.#region, this.now())
    const query = [['sort_key', sortKey]]
    const signed = await signer.query(method, path, query, { host }, 'UNSIGNED-PAYLOAD', seconds)
    return `${origin}${path}?${signed}`
  }

  async #inQueue(call, attempt) {
    checkPartitionKey(call.partitionKey)
    // Read the trace context before the first `await`, after which a browser has lost the caller's
    // context.
    const traceparent = this.#traceparent?.()
    if (isName(traceparent) && isPrintable(traceparent)) call.traceparent = traceparent
    const wait = waits.get(call.signal)
    wait?.recordCall(call)
    call.signal?.throwIfAborted()

    // The choice of queue depends on the size of the body, which contains the idempotency key.
    this.#identify(call)
    const queue = this.#queueOf(call)
    const deadlineMs = (call.deadlineSeconds ?? this.#deadlineSeconds) * 1000
    const attempts = new Attempts(call, this.#timeoutMs, deadlineMs)
    try {
      const mustWait = queue && !queue.tryEnter(call)
      if (mustWait && !await attempts.enter(queue, this.#progress, false)) throw stillInQueue()
      // Use a new idempotency key, because one that aged in the queue could expire before the
      // call's deadline.
      if (mustWait) this.#identify(call)
      wait?.recordAdmission()
      const result = await this.#retry(call, attempt, attempts, wait, queue)
      queue?.leave(call, true)
      wait?.recordResult()
      return result
    } finally {
      queue?.leave(call)
    }
  }

  /**
   * Returns the `CallQueue` that must admit `call`. Returns undefined for a call that waits for a
   * change, because it would occupy a slot for too long.
   */
  #queueOf(call) {
    if (call.waitMs) return undefined
    if (call.isOnLease) return this.#leaseQueue
    return uploadMs(call) ? this.#uploadQueue : this.#queue
  }

  /** Gives the call a new idempotency key, if it is a write that uses one. */
  #identify(call) {
    if (!call.withId) return
    call.id = `${Math.floor(Date.now() + this.#clockOffsetMs)}-${randomName()}`
    Object.assign(call, call.withId(call.id))
  }

  async #retry(call, attempt, attempts, wait, queue) {
    const reenter = () => queue && attempts.enter(queue, this.#progress, true)
    const begin = () => {
      attempts.begin()
      wait?.prolong(uploadMs(call))
    }
    const isUpload = queue === this.#uploadQueue
    if (!isUpload) begin()
    if (this.#isSurveyDue()) await this.#survey(call.signal, attempts.allow(PROBE_TIMEOUT_MS))

    let wasRefused = false
    for (;;) {
      let endpoint = this.#current
      const beganAt = performance.now()
      let credentials = wasRefused ? undefined : this.#atHand
      try {
        if (isUpload && !credentials) {
          credentials = await this.#credentialsForUpload(call, attempts, wasRefused)
          endpoint = this.#current
        }
        if (!attempts.hasBegun) begin()
        credentials ??= await this.credentials(
          attempts.allow(this.#timeoutMs),
          call.signal,
          wasRefused,
        )

        // An upload on a slow link can look like a frozen node. So a retry, or a call that is sent
        // only once, does not fail over before its upload time has passed.
        if (attempts.count || call.isSentOnce) {
          call.staysUntil = performance.now() + uploadMs(call)
        }
        if (uploadMs(call)) this.#progress.recordUpload(attempts.readyAt, uploadMs(call))
        if (!isMovable(call) && this.#isSilent(endpoint, SILENCE_MAX_MS)) {
          const timeoutMs = attempts.allow(PROBE_TIMEOUT_MS)
          endpoint = await this.#findAnswering(endpoint, call.signal, timeoutMs)
        }
        return await attempt(endpoint, attempts)
      } catch (error) {
        if (!(error instanceof K2VError) || error === call.signal?.reason) throw error
        wait?.recordFailure(attempts.preferResponse(error))
        if (isTransient(error)) this.avoid(endpoint)

        // Release the slot, so that other calls can run during the backoff.
        queue?.leave(call, error instanceof PreconditionFailed)
        if (await attempts.throttle.waitOut(error, call.signal)) {
          await reenter()
          attempts.checkDeadline(error)
          continue
        }

        const isRenewable = this.#renews(error, credentials)
        wasRefused ||= isRenewable
        const hasWaited = call.waitMs && performance.now() - beganAt >= WAITED_MIN_MS
        if (isRenewable && hasWaited && call.cutShort) {
          if (!attempts.unknown) return call.cutShort()
          // Only a retry can reveal what an earlier attempt has taken. It does not count as a
          // failed attempt, because its credentials may expire during the wait too.
          attempts.checkDeadline(error)
          continue
        }

        const isSkewed = error.serverTime !== undefined
        if (isSkewed) this.#clockOffsetMs = error.serverTime * 1000 - Date.now()
        const isAbroad = error.region !== undefined
        if (isAbroad) this.#region = error.region
        // With a new idempotency key, a request that may have been applied would be applied again.
        const needsNewId = !attempts.unknown &&
          (isSkewed || ['IdempotencyKeyTooNew', 'IdempotencyKeyExpired'].includes(error.code))
        if (needsNewId) this.#identify(call)

        const isCorrected = isRenewable || isSkewed || isAbroad || needsNewId
        attempts.fail(error, isCorrected, this.#knowsCluster)
        const pauses = { ...BACKOFF_MS, longest: attempts.allow(BACKOFF_MS.longest) }
        if (!isCorrected && attempts.count % this.#endpoints.length === 0) {
          await backoff(attempts.count, pauses, call.signal)
        }
        await reenter()
        attempts.checkDeadline(error)
      }
    }
  }

  /**
   * Returns the credentials for an upload that has a slot in the upload queue.
   *
   * The upload releases its slot while it waits for the credentials function, and then queues
   * again. Otherwise the queued uploads would wait for that function one after another, or time out
   * with an error that does not mention it.
   */
  async #credentialsForUpload(call, attempts, wasRefused) {
    while (!this.#atHand || (wasRefused && this.#isSuspect)) {
      this.#uploadQueue.leave(call)
      // Count this wait as time in the queue. Otherwise many renewals would use up the deadline.
      const leftAt = performance.now()
      await this.credentials(attempts.allow(this.#timeoutMs), call.signal, wasRefused)
      wasRefused = false
      attempts.readyAt = performance.now()

      const isRetry = attempts.hasBegun
      if (!await attempts.enter(this.#uploadQueue, this.#progress, isRetry, leftAt)) {
        throw stillInQueue()
      }
      // Use a new idempotency key, because one that aged in the queue could expire before the
      // call's deadline.
      if (!isRetry) this.#identify(call)
    }
    return this.#atHand
  }

  /**
   * Handles an error that may be due to the `refused` credentials, and marks them for renewal if
   * that could help. Returns whether the next attempt will use other credentials, and may therefore
   * succeed.
   */
  #renews({ code }, refused) {
    const hasEnded = ENDED_CREDENTIALS.includes(code)
    if (!hasEnded && code !== 'AccessDenied') return false
    if (!refused || typeof this.#source !== 'function') return false
    if (refused !== this.#atHand) return true
    if (hasEnded) {
      this.#atHand = undefined
      return true
    }

    // A node does not reveal whether an access key was deleted or only lacks a permission. So other
    // calls keep using the credentials until the credentials function has returned new ones.
    if (this.#isSuspect) return true
    if (performance.now() < this.#deniedAt + DENIED_RENEWAL_INTERVAL_MS) return false
    this.#deniedAt = performance.now()
    this.#isSuspect = true
    return true
  }

  async #askAlone(endpoint, call, timeoutMs) {
    const exchange = await this.#prepare(endpoint, call, timeoutMs)
    waits.get(call.signal)?.recordAttempt(exchange)
    await exchange.send()
    try {
      return await exchange.answer(call.isProbe ? undefined : this.#progress)
    } catch (error) {
      throw error === call.signal?.reason ? error : inAnswer(exchange.response, error)
    }
  }

  #resultOf(call, answer, parse) {
    try {
      const isMissingItem = call.safety === READ && answer.status === 404 &&
        answer.headers.get(TOKEN)
      if (!answer.ok && !isMissingItem && !(call.waitMs && answer.status === 304)) {
        throw this.#refusal(call, answer)
      }
      const result = parsing(call, () => parse(answer))
      this.#recordNode(answer.headers, answer.headAt)
      if (!call.isProbe) this.#progress.recordService()
      return result
    } catch (error) {
      throw inAnswer(answer, error)
    }
  }

  #refusal(call, answer) {
    const error = refusal(call, answer)
    if (error.code !== FOREIGN) this.#recordNode(answer.headers, answer.headAt)
    if (!call.isProbe && !isTransient(error)) this.#progress.recordService()
    return error
  }

  /**
   * Records that a node has responded, and corrects the clock offset if the `Date` header differs
   * by more than `CLOCK_SKEW_MAX_MS`. `Date` is compared with `headAt`, the time at which the
   * headers arrived, because the body may have taken minutes.
   */
  #recordNode(headers, headAt = Date.now()) {
    this.#knowsCluster = true
    const date = headers.get('date')
    const skew = date ? Date.parse(date) - (headAt + this.#clockOffsetMs) : 0
    if (Math.abs(skew) > CLOCK_SKEW_MAX_MS) this.#clockOffsetMs += skew
  }

  #isSilent(endpoint, ms) {
    return this.#endpoints.length > 1 && performance.now() - endpoint.answeredAt > ms
  }

  /**
   * Returns whether a call that is waiting for its response should fail over to another endpoint.
   *
   * An upload that cannot fail over from a frozen node, such as a plain write, releases its slot in
   * the upload queue instead. Otherwise it would block the upload window until its timeout.
   */
  async #shouldMove(endpoint, call) {
    const mayMove = isMovable(call) && performance.now() >= (call.staysUntil ?? 0)
    if (mayMove) return await this.#isFrozen(endpoint, call)
    if (this.#uploadQueue.isBlockedBy(call) && await this.#isFrozen(endpoint, call)) {
      this.#uploadQueue.leave(call)
    }
    return false
  }

  /**
   * Returns whether `endpoint` has been silent and does not answer a probe before another endpoint
   * does. The comparison keeps a busy cluster or a slow link from looking like a frozen node.
   */
  async #isFrozen(endpoint, { waitMs, signal }) {
    const timeoutMs = Math.min((waitMs ?? 0) + SILENCE_MAX_MS / 2, POLL_SILENCE_MAX_MS)
    if (!this.#isSilent(endpoint, timeoutMs)) return false
    return endpoint !== (await this.#findAnswering(endpoint, signal).catch(() => endpoint))
  }

  async #findAnswering(first, signal, timeoutMs = PROBE_TIMEOUT_MS) {
    const winner = await this.#race(
      [...new Set([first, this.#current, ...this.#endpoints])],
      HEAD_START_MS.silent,
      signal,
      timeoutMs,
    )
    if (winner === first) return first
    this.avoid(first)
    return (this.#current = winner)
  }

  #isSurveyDue() {
    if (this.#endpoints.length === 1) return false
    this.#surveyedAt ??= performance.now()
    return performance.now() >= this.#surveyedAt + this.#surveyBackoffMs
  }

  /** Probes the endpoints, and switches to the one that responds first. */
  async #survey(signal, timeoutMs) {
    this.#surveyedAt = performance.now()
    this.#surveyBackoffMs = Math.min(this.#surveyBackoffMs * 2, SURVEY_BACKOFF_MAX_MS)
    this.#current = await this.#race(this.#endpoints, HEAD_START_MS.nearest, signal, timeoutMs)
      .catch(() => this.#current)
  }

  /**
   * Probes `endpoints` in order, starting one every `headStartMs`, and returns the first that
   * responds. If all probes fail, throws the error of the first endpoint.
   */
  async #race(endpoints, headStartMs, callerSignal, allowedMs) {
    const over = new AbortController()
    const probe = { ...search([], over.signal), isProbe: true }
    const timeoutMs = Math.min(this.#timeoutMs, allowedMs)
    const ask = async (endpoint) => {
      try {
        const answer = await this.#askAlone(endpoint, probe, timeoutMs)
        this.#resultOf(probe, answer, ({ text }) => [...JSON.parse(text)])
      } catch (error) {
        // A permanent error response also proves that the endpoint is up.
        if (error?.status && !isTransient(error)) return endpoint
        // The error response updated `answeredAt`. Reset it, so that a plain write does not
        // consider the endpoint healthy.
        if (error?.status || error?.code === FOREIGN) endpoint.answeredAt = -Infinity
        throw error
      }
      return endpoint
    }

    callerSignal?.throwIfAborted()
    callerSignal?.addEventListener('abort', () => over.abort(callerSignal.reason), {
      signal: over.signal,
    })
    const asked = []
    try {
      for (const endpoint of endpoints) {
        asked.push(ask(endpoint))
        const winner = await Promise.race([Promise.any(asked), pause(headStartMs, over.signal)])
          .catch(() => {})
        if (winner) return winner
      }
      return await Promise.any(asked).catch(({ errors }) => Promise.reject(errors[0]))
    } finally {
      over.abort()
    }
  }

  /** Signs a call, and returns its unsent `Exchange`. */
  async #prepare(endpoint, call, timeoutMs) {
    const path = this.#path(call.partitionKey)
    const query = Object.entries(call.query).filter(([, value]) => value != null)
    const credentials = await this.credentials(Math.min(timeoutMs, this.#timeoutMs), call.signal)
    if (call.isBoundToKey && credentials.accessKeyId !== call.accessKeyId) {
      const message = 'the write cannot be retried, because its access key was replaced'
      throw new Denied(message, { code: 'KeyReplaced' })
    }
    call.accessKeyId = credentials.accessKeyId

    const signer = new Signer(credentials, this.#region, this.now())
    const body = payloadOf(call)
    const bodyHash = body ? await sha256(body) : EMPTY_SHA256
    const unsigned = { host: endpoint.host, 'x-amz-content-sha256': bodyHash, ...call.headers }
    const headers = await signer.headers(call.method, path, query, unsigned, bodyHash)
    if (!Object.values(headers).every(isPrintable)) {
      throw new InvalidRequest(
        'the region, the access key id and the session token must be printable ASCII',
      )
    }
    // The header is not signed, because proxies that take part in a trace rewrite it.
    if (call.traceparent) headers.traceparent = call.traceparent

    const target = query.length ? `${path}?${canonicalQuery(query)}` : path
    const isWatched = this.#endpoints.length > 1 && !call.isProbe &&
      (isMovable(call) || uploadMs(call) > 0)
    const isFrozen = isWatched && (() => this.#shouldMove(endpoint, call))
    return new Exchange(endpoint, call, { target, headers, body, timeoutMs, isFrozen })
  }

  #path(partitionKey) {
    const bucket = `/${percentEncode(this.#bucket)}`
    return partitionKey === undefined ? bucket : `${bucket}/${percentEncode(partitionKey)}`
  }
}

function stillInQueue() {
  return new Unavailable(
    'nothing was sent: the call was still queued behind other calls, which were waiting for a ' +
      'node or for credentials',
  )
}

/**
 * Returns whether a call may be sent in a pipeline. This is true for ReadItem and Transact calls
 * (which set `mayShare`), unless they wait for a change, or belong to a wait for a lock or a job.
 */
function mayBePipelined({ mayShare, waitMs, signal }) {
  return mayShare && !waitMs && !waits.has(signal)
}

/**
 * Throws for a partition key that does not fit in a URL's path. Such a key is rejected in every
 * runtime and in pipelines too, so that a call never works only by chance.
 */
function checkPartitionKey(key) {
  if (fitsInPath(key)) return
  const why = `fetch removes "${key}" from a URL, so it cannot be the partition key of this call`
  throw new InvalidRequest(`${why}: use the bucket's \`read\` and \`write\``)
}
