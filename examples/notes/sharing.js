// Who may open which notebook. A notebook is named `OWNER/TITLE`, and its members get credentials
// for the prefix `notebooks/OWNER/TITLE/`. No name holds a slash, so no prefix begins with another.
//
// The partition `access` lies outside all of these prefixes. Its items are:
//
//   member/USER/OWNER/TITLE   the user may open the notebook
//   guest/OWNER/TITLE/USER    the same share, for the owner's list
//   count/USER                how many notebooks the user owns

import { Bucket, NEVER, PreconditionFailed } from 'troupe-k2v'

/** A removed account or an old password is of use for at most this long. */
const CREDENTIALS_SECONDS = 600
/** For each notebook, and all its members together. */
const LIMITS = { requestsPerSecond: 50, bytesPerSecond: 50_000, storedBytes: 200_000 }
/** Each notebook has its own limits, so their number bounds what a user can store. */
const NOTEBOOKS_MAX = 50

const kv = Bucket.fromEnv()
const access = kv.partition('access')

/** Each call takes the signed-in user and the request's body, and is safe to repeat. */
export const calls = new Map([
  ['/api/account', account],
  ['/api/credentials', credentials],
  ['/api/create', create],
  ['/api/share', share],
  ['/api/withdraw', withdraw],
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
  for (const name of await keysAfter(`member/${user}/`)) notebooks[name] = { guests: [] }
  for (const key of await keysAfter(`guest/${user}/`)) {
    const [title, guest] = key.split('/')
    notebooks[`${user}/${title}`]?.guests.push(guest)
  }
  return { user, notebooks }
}

async function credentials(user, { owner, title }) {
  const notebook = nameOf(owner, title)
  // They are issued before the check. So a withdrawal either fails the check, or revokes them.
  const issued = await kv.delegate({
    prefix: `notebooks/${notebook}/`,
    write: true,
    expiresIn: CREDENTIALS_SECONDS,
    ...LIMITS,
  })
  await checkMember(user, notebook)
  return issued
}

async function create(user, { title }) {
  try {
    await access.transact([
      { sortKey: `member/${user}/${nameOf(user, title)}`, set: '', condition: 'absent' },
      { sortKey: `count/${user}`, add: 1, max: NOTEBOOKS_MAX },
    ])
  } catch (error) {
    if (!(error instanceof PreconditionFailed)) throw error
    const exists = error.failed.some(({ reason }) => reason === 'condition')
    if (!exists) throw new Refusal(409, `You can have at most ${NOTEBOOKS_MAX} notebooks.`)
  }
}

async function share(user, request) {
  const { notebook, guest } = await checkShare(user, request)
  // A mistyped name must not give the notebook to a future account.
  if (!(await has(`count/${guest}`))) throw new Refusal(404, `${guest} has never signed in.`)
  await access.setMany({ [`member/${guest}/${notebook}`]: '', [`guest/${notebook}/${guest}`]: '' })
}

async function withdraw(user, request) {
  const { notebook, guest } = await checkShare(user, request)
  const membership = `member/${guest}/${notebook}`
  await access.delete(membership)
  // This ends the credentials of all members. Those who remain get new ones.
  await kv.revoke(`notebooks/${notebook}/`)
  await removeHiddenWrites(`notebooks/${notebook}/`)

  // The owner sees the guest until these steps have succeeded, or if there is a new share by now.
  await access.transact([
    { sortKey: membership, condition: 'absent' },
    { sortKey: `guest/${notebook}/${guest}`, delete: true },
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
  await checkMember(user, notebook)
  return { notebook, guest }
}

async function checkMember(user, notebook) {
  if (await has(`member/${user}/${notebook}`)) return
  throw new Refusal(403, 'This notebook is not shared with you.')
}

export function checkUser(name) {
  if (typeof name === 'string' && /^[a-z0-9-]{1,32}$/.test(name)) return name
  throw new Refusal(400, "A user's name has 1 to 32 lower-case letters, digits or hyphens.")
}

function nameOf(owner, title) {
  const isTitle = typeof title === 'string' && /^[^/\p{Cc}\p{Surrogate}]{1,40}$/u.test(title)
  if (!isTitle) throw new Refusal(400, 'A title has 1 to 40 characters, and no slash.')
  return `${checkUser(owner)}/${title}`
}

async function has(key) {
  return (await access.get(key)).exists
}

async function keysAfter(prefix) {
  const rests = []
  for await (const key of access.keys({ prefix })) rests.push(key.slice(prefix.length))
  return rests
}
