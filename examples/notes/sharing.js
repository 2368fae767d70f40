// Access control for notebooks. A notebook is named `OWNER/TITLE`, and its members get temporary
// credentials for the prefix `notebooks/OWNER/TITLE/`. User names and titles cannot contain a
// slash, so no notebook's prefix begins with the prefix of another notebook. A user also gets
// credentials for all own notebooks, `notebooks/USER/`, and for `encrypted/USER/`, whose notebooks
// the backend does not know.
//
// All notes of a notebook are in one partition, because its members edit the same texts. Any member
// with write access can therefore change or delete any note, and the author of a note cannot be
// verified. For entries that belong to one member, use the key layout of docs/how-to/groups.md
// instead.
//
// The partition `access` is outside all of these prefixes. Its items are:
//
//   member/USER/OWNER/TITLE   a share: `{ state, mayWrite }`. The state is `member` if the user may
//                             open the notebook, `invited` until a guest accepts, and `deleting`
//                             while the owner deletes the notebook
//   guest/OWNER/TITLE/USER    a guest's share again, so that the owner can list the guests
//   count/USER                the number of notebooks that the user owns
//   created/USER              the number of notebooks that the user has ever created
//
// A share that has ended is overwritten with the state `ended`, and never deleted. By default,
// restoring a backup brings back deleted items, which would give a removed guest access again.

import { Bucket, NEVER, PreconditionFailed } from 'troupe-k2v'

/**
 * The lifetime of temporary credentials. After an account is removed or its password is changed,
 * existing credentials keep working for at most this long.
 */
const CREDENTIALS_SECONDS = 600
/**
 * The rate limits of each user, across all notebooks. While a user types, the page sends the whole
 * note about five times per second, in base64, and each device receives it. For a text of 30 kB,
 * which is stored in 70 kB, and two devices, that is 1.4 MB/s.
 */
const RATES = { requestsPerSecond: 50, bytesPerSecond: 5_000_000 }
/** The size up to which a guest can fill a notebook. */
const NOTEBOOK_BYTES_MAX = 500_000
/** The size up to which a user can fill each scope. */
const SCOPE_BYTES_MAX = 20_000_000
/** The maximum number of notebooks that a user can own, which limits what guests can store. */
const NOTEBOOKS_MAX = 50
/**
 * The maximum number of notebooks that a user can ever create. This limits the number of ended
 * shares, which are never deleted.
 */
const NOTEBOOKS_EVER_MAX = 1000

const ENDED = { state: 'ended' }
/** The first part of each prefix that belongs to one user. */
const SCOPES = ['notebooks', 'encrypted']

const kv = Bucket.fromEnv()
const access = kv.partition('access')

/**
 * The backend's handlers, by path. Each handler takes the name of the signed-in user and the
 * request body, and is safe to retry.
 */
export const calls = new Map([
  ['/api/account', account],
  ['/api/credentials', credentials],
  ['/api/create', create],
  ['/api/share', share],
  ['/api/accept', accept],
  ['/api/leave', leave],
  ['/api/unshare', unshare],
  ['/api/delete', deleteNotebook],
])

/** An error whose message is shown to the user, with the HTTP status of the response. */
export class Refusal extends Error {
  constructor(status, message) {
    super(message)
    this.status = status
  }
}

async function account(user) {
  if (!(await has(`count/${user}`))) await create(user, { title: 'Notes' })

  const notebooks = {}
  const invitations = []
  for (const [name, share] of await sharesUnder(`member/${user}/`)) {
    if (share.state === 'invited') invitations.push({ name, mayWrite: share.mayWrite })
    else notebooks[name] = { ...share, guests: [] }
  }
  for (const [key, share] of await sharesUnder(`guest/${user}/`)) {
    const [title, guest] = key.split('/')
    notebooks[`${user}/${title}`]?.guests.push({ guest, ...share })
  }
  return { user, notebooks, invitations }
}

async function credentials(user, { scope, owner, title, forUser = user }) {
  // A page starts with the local copies of the previous user. Their unsent edits must not be sent
  // with the credentials of a different user.
  if (forUser !== user) throw new Refusal(403, 'Another user is signed in.')

  // Troupe identifies the user by the subject: for rate limits, in the console, and for revocation.
  const limits = { subject: user, expiresIn: CREDENTIALS_SECONDS, ...RATES }
  if (SCOPES.includes(scope)) {
    const prefix = `${scope}/${user}/`
    return kv.delegate({ ...limits, prefix, write: true, storedBytes: SCOPE_BYTES_MAX })
  }

  const notebook = nameOf(owner, title)
  const policy = { ...limits, prefix: `notebooks/${notebook}/` }
  // Issue the credentials before checking the membership. If the share ends concurrently, either
  // the check fails or the revocation covers these credentials.
  const toRead = await kv.delegate(policy)
  const toWrite = await kv.delegate({ ...policy, write: true, storedBytes: NOTEBOOK_BYTES_MAX })
  const membership = await checkMember(user, notebook)
  return membership.json().mayWrite ? toWrite : toRead
}

async function create(user, { title }) {
  const before = await access.get(`member/${user}/${nameOf(user, title)}`)
  if (shareIn(before)) return

  const ownership = { state: 'member', mayWrite: true }
  try {
    await access.transact([
      { sortKey: before.sortKey, set: ownership, condition: unchanged(before) },
      { sortKey: `count/${user}`, add: 1, max: NOTEBOOKS_MAX },
      { sortKey: `created/${user}`, add: 1, max: NOTEBOOKS_EVER_MAX },
    ])
  } catch (error) {
    if (!(error instanceof PreconditionFailed)) throw error
    const exists = error.failed.some(({ reason }) => reason === 'condition')
    if (exists) return
    const limits = `${NOTEBOOKS_MAX} notebooks, and create ${NOTEBOOKS_EVER_MAX} in all`
    throw new Refusal(409, `You can have at most ${limits}.`)
  }
}

/** Invites a guest to a notebook. The guest gets no credentials before accepting. */
async function share(user, request) {
  const { notebook, guest, ownership } = await checkShare(user, request)
  const { mayWrite } = request
  if (typeof mayWrite !== 'boolean') throw new Refusal(400, '`mayWrite` must be true or false.')
  // Reject unknown users, so that a mistyped name cannot share the notebook with a future account.
  if (!(await has(`count/${guest}`))) throw new Refusal(404, `${guest} has never signed in.`)

  // The invitation is not written if the guest already has a share, or if the deletion of the
  // notebook has begun since `checkShare`.
  const invitation = { state: 'invited', mayWrite }
  const listed = await access.get(`guest/${notebook}/${guest}`)
  if (!shareIn(listed)) {
    await tryTransact([
      { sortKey: ownership.sortKey, condition: ownership.etag },
      { sortKey: `member/${guest}/${notebook}`, set: invitation },
      { sortKey: listed.sortKey, set: invitation, condition: unchanged(listed) },
    ])
  }
  if ((await shareAt(listed.sortKey))?.mayWrite === !mayWrite) {
    throw new Refusal(409, `${guest} has other rights here: stop sharing first.`)
  }
}

async function accept(user, { owner, title }) {
  const notebook = nameOf(owner, title)
  const invitation = await access.get(`member/${user}/${notebook}`)
  const accepted = shareIn(invitation) && { ...invitation.json(), state: 'member' }
  const isAccepted = accepted && await tryTransact([
    { sortKey: invitation.sortKey, set: accepted, condition: invitation.etag },
    { sortKey: `guest/${notebook}/${user}`, set: accepted, condition: 'exists' },
  ])
  if (!isAccepted) throw new Refusal(403, 'You are not invited to this notebook.')
}

/** Ends the user's own share of a notebook. This also declines an invitation. */
async function leave(user, { owner, title }) {
  await endShare(nameOf(owner, title), user)
}

async function unshare(user, request) {
  const { notebook, guest } = await checkShare(user, request)
  await endShare(notebook, guest)
}

async function deleteNotebook(user, { title }) {
  const notebook = nameOf(user, title)
  const sortKey = `member/${user}/${notebook}`
  const ownership = await access.get(sortKey)
  if (!shareIn(ownership)) return

  const deleting = { state: 'deleting', mayWrite: true }
  const marked = await tryTransact([{ sortKey, set: deleting, condition: ownership.etag }])
  // The condition failed, because a concurrent call has just begun the deletion.
  if (!marked) return

  // Revoke by user, not by prefix. Troupe keeps each revoked name permanently, so revoking the
  // prefix of every deleted notebook would eventually reach the limit on revocations.
  for (const [guest] of await sharesUnder(`guest/${notebook}/`)) await endShare(notebook, guest)
  await kv.revoke({ subject: user })

  // The guests' credentials are revoked now. This call also deletes writes that are still in flight.
  await kv.deletePartitions(`notebooks/${notebook}/`)

  // End the owner's share last. Until all steps have succeeded, the owner still sees the notebook
  // and can retry the deletion.
  await tryTransact([
    { sortKey, set: ENDED, condition: marked[0].etag },
    { sortKey: `count/${user}`, add: -1 },
  ])
}

async function endShare(notebook, guest) {
  const listed = `guest/${notebook}/${guest}`
  // An owner has no `guest/` item, so this check also stops owners from ending their own
  // membership.
  if (!(await shareAt(listed))) return
  const membership = `member/${guest}/${notebook}`
  const ended = await access.set(membership, ENDED)

  // Revoke credentials only if the guest has accepted. Otherwise any owner could invalidate the
  // credentials of any user by inviting and removing them.
  const share = await shareAt(listed)
  if (share?.state === 'member') {
    // The other members are not affected. The guest's page fetches new credentials for its other
    // notebooks.
    await kv.revoke({ subject: guest })
    if (share.mayWrite) await removeHiddenWrites(`notebooks/${notebook}/`)
  }

  // End the `guest/` item last. Until all steps have succeeded, the owner still sees the guest and
  // can retry.
  await tryTransact([
    { sortKey: membership, condition: ended.etag },
    { sortKey: listed, set: ENDED },
  ])
}

/**
 * Cleans up what a removed guest could have written under `prefix` without the page showing it: the
 * receipts with which local copies track their writes, expiry times on notes, and items in other
 * partitions.
 */
async function removeHiddenWrites(prefix) {
  const notes = kv.partition(`${prefix}notes`)
  // Delete all receipts, because forged receipts look like real ones. The remaining devices write
  // their receipts again.
  await notes.deleteRange({ prefix: '~copy/' })
  for await (const { sortKey, expires } of notes.items()) {
    if (expires.some((time) => time !== null)) await notes.touch(sortKey, { expiresIn: NEVER })
  }
  for await (const { partitionKey } of kv.partitions({ prefix, receipts: true })) {
    if (partitionKey === notes.key) continue
    await kv.partition(partitionKey).deleteRange({ all: true })
    await kv.partition(partitionKey).deleteRange({ prefix: '~copy/' })
  }
}

/**
 * Checks that `user` may share the notebook `title` with `guest`, and returns the notebook's name,
 * the guest and the owner's membership item. The owner is always `user`, so nobody can share
 * another owner's notebook.
 */
async function checkShare(user, { title, guest }) {
  const notebook = nameOf(user, title)
  if (checkUser(guest) === user) throw new Refusal(400, 'You own this notebook.')
  return { notebook, guest, ownership: await checkMember(user, notebook) }
}

async function checkMember(user, notebook) {
  const membership = await access.get(`member/${user}/${notebook}`)
  if (shareIn(membership)?.state === 'member') return membership
  throw new Refusal(403, 'This notebook is not shared with you.')
}

/**
 * Returns `name` if it is a valid user name, and throws otherwise. E-mail addresses are valid.
 * Never allow braces: if a sign-in service supplies no user name, some versions of Caddy send a
 * literal `{placeholder}`, and everybody would share that account.
 */
export function checkUser(name) {
  if (typeof name === 'string' && /^[a-zA-Z0-9][\w.@+-]{0,63}$/.test(name)) return name
  throw new Refusal(400, "A user's name has 1 to 64 of A-Z, a-z, 0-9 and, after the first, ._@+-")
}

function nameOf(owner, title) {
  const isTitle = typeof title === 'string' && /^[^/\p{Cc}\p{Surrogate}]{1,40}$/u.test(title)
  if (!isTitle) throw new Refusal(400, 'A title has 1 to 40 characters, and no slash.')
  return `${checkUser(owner)}/${title}`
}

async function has(key) {
  return (await access.get(key)).exists
}

/** Returns a condition that holds only if the item has not been written since `item` was read. */
function unchanged(item) {
  return item.exists ? item.etag : 'absent'
}

/**
 * Returns the share in `item`, or `undefined` if the item does not exist or the share has ended.
 */
function shareIn(item) {
  const share = item.exists ? item.json() : ENDED
  return share.state === ENDED.state ? undefined : share
}

async function shareAt(key) {
  return shareIn(await access.get(key))
}

/**
 * Returns the shares under `prefix` that have not ended, as pairs of the sort key without the
 * prefix and the share.
 */
async function sharesUnder(prefix) {
  const shares = []
  for await (const item of access.items({ prefix })) {
    const share = shareIn(item)
    if (share) shares.push([item.sortKey.slice(prefix.length), share])
  }
  return shares
}

/**
 * Runs a transaction on the partition `access`. Returns the results of the operations, or `false`
 * if a condition fails.
 */
async function tryTransact(operations) {
  try {
    return await access.transact(operations)
  } catch (error) {
    if (error instanceof PreconditionFailed) return false
    throw error
  }
}
