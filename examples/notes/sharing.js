// Who may open which notebook. A notebook is named `OWNER/TITLE`, and its members get credentials
// for the prefix `notebooks/OWNER/TITLE/`. No name holds a slash, so no prefix begins with another.
//
// All notes of a notebook are in one partition, because its members edit the same texts. So each
// writer can change or delete any note, and no note proves its author. For entries that belong
// to one member, use the layout of docs/how-to/groups.md instead.
//
// The partition `access` lies outside all of these prefixes. Its items are:
//
//   member/USER/OWNER/TITLE   `{ state, mayWrite }`. The state is `member` if the user may open the
//                             notebook. A guest is `invited` at first, an owner `deleting` at last
//   guest/OWNER/TITLE/USER    the same for a guest, for the owner's list
//   count/USER                how many notebooks the user owns
//   created/USER              how many the user has ever created
//
// A share that has ended is overwritten with the state `ended`, and never deleted. By default a
// restore brings back deleted items, and would so admit a removed guest again.

import { Bucket, NEVER, PreconditionFailed } from 'troupe-k2v'

/** A removed account or an old password is of use for at most this long. */
const CREDENTIALS_SECONDS = 600
/**
 * For each user, over all notebooks. A typist sends the whole note about five times a second, in
 * base64, and each device receives it. For 30 kB and two devices, that is 600 kB/s.
 */
const RATES = { requestsPerSecond: 50, bytesPerSecond: 2_000_000 }
const NOTEBOOK_BYTES_MAX = 200_000
/** This bounds what a user can store. */
const NOTEBOOKS_MAX = 50
/** This bounds the ended shares that a user can leave behind, because those stay for good. */
const NOTEBOOKS_EVER_MAX = 1000

const ENDED = { state: 'ended' }

const kv = Bucket.fromEnv()
const access = kv.partition('access')

/** Each call takes the signed-in user and the request's body, and is safe to repeat. */
export const calls = new Map([
  ['/api/account', account],
  ['/api/credentials', credentials],
  ['/api/create', create],
  ['/api/share', share],
  ['/api/accept', accept],
  ['/api/leave', leave],
  ['/api/withdraw', withdraw],
  ['/api/delete', deleteNotebook],
])

/** An error that the user is shown, with its HTTP status. */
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

async function credentials(user, { owner, title, forUser = user }) {
  // A page starts with the copies of its last user, whose edits the next one must not send.
  if (forUser !== user) throw new Refusal(403, 'Another user is signed in.')

  const notebook = nameOf(owner, title)
  const policy = {
    prefix: `notebooks/${notebook}/`,
    // The store tells users apart by it: for their rates, in its console, and for a revocation.
    subject: user,
    expiresIn: CREDENTIALS_SECONDS,
    ...RATES,
  }
  // They are issued before the check. So a withdrawal either fails the check, or revokes them.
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

/** Invites a guest, who gets no credentials before accepting. */
async function share(user, request) {
  const { notebook, guest, ownership } = await checkShare(user, request)
  const { mayWrite } = request
  if (typeof mayWrite !== 'boolean') throw new Refusal(400, '`mayWrite` must be true or false.')
  // A mistyped name must not give the notebook to a future account.
  if (!(await has(`count/${guest}`))) throw new Refusal(404, `${guest} has never signed in.`)

  // Nothing changes if the guest has a share already, or if a deletion has begun since the check.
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

/** Also declines an invitation. */
async function leave(user, { owner, title }) {
  await endShare(nameOf(owner, title), user)
}

async function withdraw(user, request) {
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
  // Another call has just begun the deletion.
  if (!marked) return

  // Users are revoked, and not the prefix. The store keeps each revoked name for good, so ever new
  // titles would use up the room for revocations.
  for (const [guest] of await sharesUnder(`guest/${notebook}/`)) await endShare(notebook, guest)
  await kv.revoke({ subject: user })

  // Nobody has credentials by now. This also deletes the writes that are still under way.
  await kv.deletePartitions(`notebooks/${notebook}/`)

  // The owner sees the notebook, and can try again, until these steps have succeeded.
  await tryTransact([
    { sortKey, set: ENDED, condition: marked[0].etag },
    { sortKey: `count/${user}`, add: -1 },
  ])
}

async function endShare(notebook, guest) {
  const listed = `guest/${notebook}/${guest}`
  // This check also keeps an owner from ending their own membership.
  if (!(await shareAt(listed))) return
  const membership = `member/${guest}/${notebook}`
  const ended = await access.set(membership, ENDED)

  // Only a guest who has accepted is revoked. Otherwise any owner could disturb any user.
  const share = await shareAt(listed)
  if (share?.state === 'member') {
    // The other members notice nothing. The guest's page gets new credentials for other notebooks.
    await kv.revoke({ subject: guest })
    if (share.mayWrite) await removeHiddenWrites(`notebooks/${notebook}/`)
  }

  // The owner sees the guest, and can try again, until these steps have succeeded.
  await tryTransact([
    { sortKey: membership, condition: ended.etag },
    { sortKey: listed, set: ENDED },
  ])
}

/** Credentials also allow what the page does not show: receipts, expiries and other partitions. */
async function removeHiddenWrites(prefix) {
  const notes = kv.partition(`${prefix}notes`)
  // Forged receipts look like real ones. The remaining devices write theirs anew.
  await notes.deleteRange({ prefix: '~copy/' })
  for await (const { sortKey, expires } of notes.items()) {
    if (expires.some((time) => time !== null)) await notes.touch(sortKey, { expiresIn: NEVER })
  }
  for await (const { partitionKey } of kv.partitions({ prefix })) {
    if (partitionKey !== notes.key) await kv.partition(partitionKey).deleteRange({ all: true })
  }
}

/** The request names only a title, so a user can share no notebook of another owner. */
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
 * Allows e-mail addresses. Never allow braces: if a sign-in service names no user, some versions of
 * Caddy send a `{placeholder}`, which would be one account for everybody.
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

/** The condition that nobody has written the item since this read. */
function unchanged(item) {
  return item.exists ? item.etag : 'absent'
}

/** The item's share, unless it has none or that has ended. */
function shareIn(item) {
  const share = item.exists ? item.json() : ENDED
  return share.state === ENDED.state ? undefined : share
}

async function shareAt(key) {
  return shareIn(await access.get(key))
}

/** Pairs of the rest of a key, and its share. */
async function sharesUnder(prefix) {
  const shares = []
  for await (const item of access.items({ prefix })) {
    const share = shareIn(item)
    if (share) shares.push([item.sortKey.slice(prefix.length), share])
  }
  return shares
}

/** Returns the operations' results, or false if a condition does not hold. */
async function tryTransact(operations) {
  try {
    return await access.transact(operations)
  } catch (error) {
    if (error instanceof PreconditionFailed) return false
    throw error
  }
}
