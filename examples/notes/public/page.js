// The user interface around the notes: the notebooks, their guests, search, and the status line.
// The page starts from the state saved in this browser, so only the first visit waits for the
// network.

import { bucketFor, call, isSignedOut, Unreachable } from './backend.js'
import { DELETE, LocalCopy } from './libraries.js'
import { Notebook } from './notebook.js'
import { codeKeyOf, showRecovery } from './recovery.js'
import { search, tagsIn } from './search.js'
import { encryptedTitlesIn, openShelf, retirePartitionCopies, shelves } from './shelves.js'

/** The interval at which a visible page asks the backend for new notebooks and invitations. */
const REFRESH_MS = 3_000
/**
 * If an unsent note has at least this size, the status line gives the size as the reason for the
 * delay.
 */
const LARGE_NOTE_KB = 25

const element = (id) => document.getElementById(id)
let user = localStorage.getItem('user')
/**
 * The user's notebooks by `OWNER/TITLE`, as sharing.js lists them. A notebook that the backend no
 * longer lists has the `state` `gone`.
 */
let known = remembered()
/** The titles of the encrypted notebooks, by their random ids. */
let encryptedTitles = new Map()
/** The `Notebook` objects that have been shown, by name. */
const opened = new Map()
let searches = 0
/** The user's pending invitations. A notebook has no local copy until the user accepts. */
let invitations = []
let refreshes = 0
/** The error of the last `refresh`, if it failed. */
let accountError
/**
 * Whether the user has removed all notes from this device. The page must then store nothing more.
 */
let isForgotten = false

function remembered() {
  return JSON.parse(localStorage.getItem(`notebooks of ${user}`)) ?? {}
}

function remember() {
  localStorage.setItem('user', user)
  localStorage.setItem(`notebooks of ${user}`, JSON.stringify(known))
}

/** Describes all notebooks by name. The name of an encrypted notebook is `/ID`. */
function notebooks() {
  const plain = Object.keys(known).sort().map((name) => {
    const { owner, title } = partsOf(name)
    const isOwn = owner === user
    const label = isOwn ? title : `${title} (${owner})`
    const prefix = `notebooks/${isOwn ? user : name}/`
    return [name, { ...known[name], isOwn, label, prefix, partitionKey: `notebooks/${name}/notes` }]
  })
  const encrypted = Array.from(encryptedTitles, ([id, title]) => [`/${id}`, {
    state: 'member',
    mayWrite: true,
    isOwn: true,
    isEncrypted: true,
    label: `${title} (encrypted)`,
    prefix: encryptedPrefix(),
    partitionKey: `${encryptedPrefix()}notes/${id}`,
  }])
  return new Map([...plain, ...encrypted])
}

function encryptedPrefix() {
  return `encrypted/${user}/`
}

/** Returns the partition with the titles of the encrypted notebooks. */
function titles() {
  return shelves.get(encryptedPrefix()).copy.partition(`${encryptedPrefix()}titles`)
}

function selected() {
  const name = new URLSearchParams(location.hash.slice(1)).get('notebook')
  const all = notebooks()
  return [name, `${user}/Notes`, ...all.keys()].find((name) => all.has(name))
}

function shelfOf(name) {
  return shelves.get(notebooks().get(name)?.prefix)
}

function partsOf(name) {
  const [owner, title] = name.split('/')
  return { owner, title }
}

function select(notebook) {
  location.hash = new URLSearchParams({ notebook })
}

/** Asks the backend who is signed in, and which notebooks they have. */
async function refresh() {
  const number = ++refreshes
  const [{ value: account, reason }] = await Promise.allSettled([call('account')])
  if (number !== refreshes || isForgotten) return
  accountError = reason
  showStatus()
  if (!account) return

  if (user && user !== account.user) {
    localStorage.setItem('user', account.user)
    return location.reload()
  }

  // Mark notebooks that the backend no longer lists as `gone`. They may contain unsent edits, so
  // only the user removes them.
  user = account.user
  const before = JSON.stringify([known, invitations])
  known = remembered()
  for (const name in known) known[name] = { ...known[name], state: 'gone', guests: [] }
  Object.assign(known, account.notebooks)
  invitations = account.invitations
  if (JSON.stringify([known, invitations]) !== before) openAll()
  remember()

  // A local copy that was denied access backs off between attempts. If the notebook is shared
  // again, sync at once.
  for (const [name, { state }] of notebooks()) {
    const copy = shelfOf(name)?.copy
    if (state === 'member' && copy?.status.error?.code === 'NotShared') copy.sync().catch(() => {})
  }
}

async function keepRefreshing() {
  if (!document.hidden) await refresh().catch(complain)
  setTimeout(keepRefreshing, REFRESH_MS)
}

function openAll() {
  const wanted = new Map()
  for (const [name, { prefix, isOwn, isEncrypted, mayWrite }] of notebooks()) {
    const access = isOwn ? { scope: 'notebooks' } : partsOf(name)
    if (!isEncrypted) wanted.set(prefix, { access, mayWrite })
  }
  const code = localStorage.getItem(codeKeyOf(user))
  if (code) wanted.set(encryptedPrefix(), { access: { scope: 'encrypted' }, mayWrite: true, code })

  // Close notebooks that were removed from this device, or were shared again with different rights.
  for (const [prefix, { copy, mayWrite }] of shelves) {
    if (!copy || mayWrite === wanted.get(prefix)?.mayWrite) continue
    copy.close()
    shelves.delete(prefix)
  }
  for (const name of opened.keys()) if (!shelfOf(name)) opened.delete(name)
  for (const [prefix, shelf] of wanted) {
    if (shelves.has(prefix)) continue
    const onChange = (hasNewItems) => showChange(prefix, hasNewItems)
    openShelf(user, prefix, shelf, onChange).then(openAll).catch(complain)
  }
  showNotebooks()
}

function showChange(prefix, hasNewItems) {
  showStatus()
  if (hasNewItems) showMatches().catch(complain)
  if (hasNewItems && prefix === encryptedPrefix()) readTitles().catch(complain)
}

async function readTitles() {
  const sorted = await encryptedTitlesIn(shelves.get(encryptedPrefix()).copy, encryptedPrefix())
  if (JSON.stringify(sorted) === JSON.stringify([...encryptedTitles])) return
  encryptedTitles = new Map(sorted)
  showNotebooks()
}

/** Returns a notebook, or `undefined` while its local copy is not open. */
function notebookOf(name) {
  const copy = shelfOf(name)?.copy
  if (copy && !opened.has(name)) {
    const { partitionKey, mayWrite } = notebooks().get(name)
    opened.set(name, new Notebook(copy, partitionKey, mayWrite, showStatus))
  }
  return opened.get(name)
}

function showNotebooks() {
  const name = selected()
  const notebook = notebookOf(name)
  const all = notebooks()
  const { state, mayWrite, isOwn, isEncrypted, prefix, guests = [] } = all.get(name) ?? {}

  element('user').textContent = user ?? ''
  element('notebooks').replaceChildren(
    ...[...all].map(([name, { label }]) => new Option(label, name)),
  )
  element('notebooks').value = name
  element('guests').replaceChildren(...guests.map(guestRow))
  element('invitations').replaceChildren(...invitations.map(invitationRow))

  element('sharing').hidden = !isOwn || isEncrypted || state !== 'member'
  element('leave').hidden = isOwn || state !== 'member'
  element('delete').hidden = !isOwn || state === 'gone'
  element('new').hidden = !notebook || state !== 'member' || !mayWrite
  element('remove').hidden = !notebook || state !== 'gone'
  element('remove').textContent = isOwn ? 'Delete what remains' : 'Remove from this device'

  // A note can move to the other notebooks of its local copy.
  const targets = [...all].filter(([other, it]) =>
    other !== name && it.prefix === prefix && it.state === 'member'
  )
  notebook?.setTargets(targets.map(([, { label, partitionKey }]) => [label, partitionKey]))

  // Attach the cards only if they are not attached yet, because attaching them again loses the
  // focus.
  if (!notebook?.element.isConnected) {
    // Blur the field first. A field that is detached during a composition never fires
    // `compositionend`.
    element('notes').querySelector(':focus')?.blur()
    element('notes').replaceChildren(notebook?.element ?? '')
  }
  showStatus()
}

/** Shows the tags of all notebooks, and the notes that match the search field. */
async function showMatches() {
  const number = ++searches
  const query = element('search').value.trim()
  const copies = [...shelves.values()].flatMap(({ copy }) => copy ?? [])
  const tags = (await Promise.all(copies.map(tagsIn))).flat()
  const matches = (await Promise.all(copies.map((copy) => search(copy, query)))).flat()
  // A later call shows newer results.
  if (number !== searches) return

  element('tags').replaceChildren(...[...new Set(tags)].sort().map(tagButton))
  element('matches').replaceChildren(
    ...matches.sort((one, other) => other.id.localeCompare(one.id)).flatMap(matchRow),
  )
  element('matches').hidden = !query
}

function searchFor(query) {
  element('search').value = query
  return showMatches()
}

function tagButton(tag) {
  const isChosen = element('search').value === tag
  const chip = button(tag, () => searchFor(isChosen ? '' : tag))
  chip.ariaPressed = isChosen
  return chip
}

function matchRow({ partitionKey, id, title, body }) {
  const [name, notebook] = [...notebooks()].find(([, it]) => it.partitionKey === partitionKey) ?? []
  if (!name) return []
  const text = [title, body].filter(Boolean).join(': ')
  return row(
    text,
    button(notebook.label, async () => {
      await searchFor('')
      select(name)
      showTrash(false)
      showNotebooks()
      notebookOf(name).focus(id)
    }),
  )
}

function guestRow({ guest, state, mayWrite }) {
  const isInvited = state === 'invited'
  const text = `${guest} ${isInvited ? 'is invited to' : 'can'} ${mayWrite ? 'edit' : 'read'}`
  const label = isInvited ? 'Cancel' : 'Stop sharing'
  return row(text, button(label, () => change('unshare', selected(), { guest })))
}

function invitationRow({ name, mayWrite }) {
  const { owner, title } = partsOf(name)
  return row(
    `${owner} invites you to ${mayWrite ? 'edit' : 'read'} “${title}”`,
    button('Accept', () => change('accept', name).then(() => select(name))),
    button('Decline', () => change('leave', name)),
  )
}

function row(text, ...buttons) {
  const label = document.createElement('span')
  label.textContent = text
  const row = document.createElement('li')
  row.append(label, ...buttons)
  return row
}

function button(label, work) {
  const button = document.createElement('button')
  button.textContent = label
  button.onclick = action(work)
  return button
}

function showMenu(isOpen) {
  element('menu').hidden = !isOpen
  element('more').ariaExpanded = isOpen
}

/**
 * Switches between the trash and the other notes. style.css selects the visible cards by the class
 * `trash`.
 */
function showTrash(isOpen) {
  element('notes').classList.toggle('trash', isOpen)
  element('trash').ariaPressed = isOpen
  element('empty').textContent = isOpen ? 'The trash is empty.' : 'No notes yet.'
}

function showStatus() {
  const notebook = opened.get(selected())
  const trashed = notebook?.trashedCount
  element('trash').textContent = trashed ? `Trash (${trashed})` : 'Trash'

  const shelf = shelfOf(selected())
  const text = statusText(notebook, shelf)
  const status = element('status')
  if (status.textContent !== text) status.textContent = text
  // The tooltip's message contains the request id, with which an operator can find the request.
  status.title = shelf?.copy?.status.error?.message ?? ''
  status.classList.toggle('saved', text === 'Saved' || text === 'Read only')
  element('notes').classList.toggle('failing', Boolean(shelf?.copy?.status.error))
  element('sign-in').hidden = !isSignedOut
}

function statusText(notebook, shelf) {
  if (notebook?.error) return `Not saved: ${notebook.error.message}`
  if (isSignedOut) return 'Not signed in'
  if (user && !selected()) return 'Add a notebook to begin'
  if (!notebook) return accountError?.message ?? 'Connecting'

  const { state, isOwn } = notebooks().get(selected())
  if (state === 'gone' && isOwn) return 'Deleted: later edits stay until you remove them'
  if (state === 'gone') return 'No longer shared with you: edits stay on this device'
  if (state === 'deleting') return 'Being deleted: if this lasts, delete it again'
  return failureText(shelf.copy.status) ?? progressText(notebook, shelf)
}

function failureText({ offline, unsent, error }) {
  if (!error) return undefined
  if (error.code === 'SlowDown') return 'Slowed down: edits wait for your rate limit'
  if (error.code === 'QuotaExceeded') {
    return 'This notebook is full: shorten notes, or delete for good'
  }
  if (error.code === 'AccessDenied') return 'Read only: your earlier edits stay on this device'
  if (error.code === 'MaybeSent') return 'A note is held back: edit it to send it'
  if (error.code === 'Unreadable') return 'A change cannot be decrypted, and is held back'

  // A local copy that cannot get credentials reports itself as offline. Prefer the backend's error
  // message, if there is one.
  if (accountError && !(accountError instanceof Unreachable)) return accountError.message
  if (offline && unsent) return `Offline, ${unsent} ${unsent === 1 ? 'note' : 'notes'} to send`
  return offline ? 'Offline' : `Not sent: ${error.message}`
}

function progressText(notebook, { copy, hasBeenLive }) {
  const { live, unsent } = copy.status
  const kB = Math.round(notebook.largestUnsentBytes / 1000)
  if (kB >= LARGE_NOTE_KB) return `Sending a large note whole (${kB} kB)`
  if (!live && hasBeenLive) return 'Catching up: the notebook or the network is busy'
  if (unsent || notebook.isSaving) return 'Saving'
  if (!live) return 'Connecting'
  return notebook.mayWrite ? 'Saved' : 'Read only'
}

function complain(error) {
  element('problem').textContent = error.message
}

/**
 * Returns an event handler that clears the displayed error, runs `work`, and shows the error if
 * `work` fails.
 */
function action(work) {
  return (event) => {
    event.preventDefault()
    element('problem').textContent = ''
    work(event.target).catch(complain)
  }
}

async function change(verb, name, details) {
  await call(verb, { ...partsOf(name), ...details })
  await refresh()
}

function confirmDiscard() {
  return confirm('Some edits exist only on this device. Discard them?')
}

function mayDiscard(name) {
  const hasEdits = opened.get(name).isSaving || shelfOf(name).copy.status.unsent > 0
  return !hasEdits || confirmDiscard()
}

function isSaving() {
  return [...opened.values()].some((notebook) => notebook.isSaving)
}

/** Deletes the notes of an own notebook, or removes another owner's notebook from this device. */
async function remove(name) {
  const { isOwn, isEncrypted, partitionKey } = notebooks().get(name)
  const { copy } = shelfOf(name)
  if (isOwn) {
    const notes = copy.partition(partitionKey)
    await notes.setMany((await notes.entries()).map(([id]) => [id, DELETE]))
  } else {
    await copy.erase({ discardUnsent: true })
  }
  if (isEncrypted) await titles().delete(partsOf(name).title)

  delete known[name]
  remember()
  openAll()
}

/**
 * Removes the user's state from `localStorage`, and leaves the page. Every tab does this, because
 * an open page would fetch the notes again.
 */
function forgetUser() {
  isForgotten = true
  localStorage.removeItem('user')
  localStorage.removeItem(`notebooks of ${user}`)
  localStorage.removeItem(codeKeyOf(user))
  location.replace('removed.html')
}

/** Shows the screen for the recovery code, and opens the encrypted notebooks if it yields a code. */
async function unlock() {
  await showRecovery(user, bucketFor(user, { scope: 'encrypted' }), encryptedPrefix())
  openAll()
}

/** Returns the new notebook's name, or `undefined` if the user has cancelled. */
async function createEncrypted(title) {
  if (!shelves.has(encryptedPrefix())) await unlock()
  if (!shelves.has(encryptedPrefix())) return undefined
  await shelves.get(encryptedPrefix()).opening
  const id = crypto.randomUUID()
  await titles().set(id, title)
  await readTitles()
  return `/${id}`
}

async function createPlain(title) {
  await call('create', { title })
  await refresh()
  return `${user}/${title}`
}

element('new').onclick = () => {
  searchFor('').catch(complain)
  element('matches').hidden = true
  showMenu(false)
  showTrash(false)
  opened.get(selected()).addNote()
}
element('more').onclick = () => showMenu(element('menu').hidden)
element('trash').onclick = () => showTrash(element('trash').ariaPressed === 'false')
element('notebooks').onchange = ({ target }) => select(target.value)
element('search').oninput = action(showMatches)
element('unlock').onclick = action(unlock)

element('create').onsubmit = action(async (form) => {
  const title = form.elements.notebook.value.trim()
  const name = await (form.elements.encrypted.checked ? createEncrypted : createPlain)(title)
  if (!name) return
  form.reset()
  select(name)
})

element('share').onsubmit = action(async (form) => {
  const { guest, rights } = form.elements
  await change('share', selected(), {
    guest: guest.value.trim(),
    mayWrite: rights.value === 'edit',
  })
  form.reset()
})

element('leave').onclick = action(async () => {
  const name = selected()
  const { owner, title } = partsOf(name)
  if (!confirm(`Leave “${title}”? Only ${owner} can invite you again.`) || !mayDiscard(name)) return
  await change('leave', name)
  await remove(name)
})

element('delete').onclick = action(async () => {
  const name = selected()
  const { label, isEncrypted } = notebooks().get(name)
  if (!confirm(`Delete “${label}” and all its notes? This cannot be undone.`)) return
  if (!isEncrypted) await change('delete', name)
  await remove(name)
})

element('remove').onclick = action(async () => {
  const name = selected()
  const { isOwn, label } = notebooks().get(name)
  const question = `Delete the remaining notes of “${label}” on all devices? This cannot be undone.`
  if (isOwn ? confirm(question) : mayDiscard(name)) await remove(name)
})

element('forget').onclick = action(async () => {
  const copies = await LocalCopy.listAll({ user })
  const hasEdits = isSaving() || copies.some(({ unsent }) => unsent > 0)
  if (hasEdits && !confirmDiscard()) return
  // If there were no unsent edits but another tab has made an edit since the check, this call fails
  // and erases nothing.
  await LocalCopy.eraseAll({ user, discardUnsent: hasEdits })
  forgetUser()
})

addEventListener('beforeunload', (event) => {
  if (isSaving() && !isForgotten) event.preventDefault()
})
addEventListener('storage', ({ key, newValue }) => {
  if (isForgotten || (key === 'user' && newValue === null)) return forgetUser()
  known = remembered()
  openAll()
})
addEventListener('hashchange', () => {
  showMenu(false)
  showTrash(false)
  showNotebooks()
})
addEventListener('keydown', ({ key }) => key === 'Escape' && showMenu(false))
addEventListener('focus', refresh)
addEventListener('online', action(refresh))

// A browser rejects the service worker if it does not trust the certificate. The page still works,
// but cannot be opened offline.
navigator.serviceWorker?.register('offline.js').catch(console.warn)
showTrash(false)
openAll()
keepRefreshing()
if (user) retirePartitionCopies(user).catch(console.warn)
