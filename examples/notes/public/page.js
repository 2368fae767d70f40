// The user interface around the notes: the list of notebooks, their guests, and the status line.
// The page starts from the state saved in this browser, so only the first visit waits for the
// network.

import { call, isSignedOut, Unreachable } from './backend.js'
import { LocalCopy } from './libraries.js'
import { Notebook } from './notebook.js'

/** The interval at which a visible page asks the backend for new notebooks and invitations. */
const REFRESH_MS = 3_000
/**
 * If an unsent note has at least this size, the status line gives the size as the reason for the
 * delay.
 */
const LARGE_NOTE_KB = 10

const element = (id) => document.getElementById(id)
let user = localStorage.getItem('user')
/**
 * The user's notebooks by `OWNER/TITLE`, as sharing.js lists them. A notebook that the backend no
 * longer lists has the `state` `gone`.
 */
let known = remembered()
/**
 * The open `Notebook` objects by `OWNER/TITLE`. All notebooks sync, not only the visible notebook.
 */
const opened = new Map()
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

function selected() {
  const name = new URLSearchParams(location.hash.slice(1)).get('notebook')
  return [name, `${user}/Notes`, ...Object.keys(known)].find((name) => Object.hasOwn(known, name))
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
  for (const [name, notebook] of opened) {
    const isDenied = notebook?.copy.status.error?.code === 'NotShared'
    if (isDenied && known[name]?.state === 'member') notebook.copy.sync().catch(() => {})
  }
}

async function keepRefreshing() {
  if (!document.hidden) await refresh().catch(complain)
  setTimeout(keepRefreshing, REFRESH_MS)
}

function openAll() {
  // Close notebooks that were removed from this device, or were shared again with different rights.
  for (const [name, notebook] of opened) {
    if (!notebook || notebook.mayWrite === known[name]?.mayWrite) continue
    notebook.copy.close()
    opened.delete(name)
  }
  for (const name in known) if (!opened.has(name)) open(name).catch(complain)
  showNotebooks()
}

async function open(name) {
  // Reserve the name before awaiting, so that a concurrent refresh does not open a second local
  // copy.
  opened.set(name, undefined)
  const notebook = await Notebook.open(user, name, known[name].mayWrite, showStatus)
  opened.set(name, notebook)
  openAll()
}

function showNotebooks() {
  const name = selected()
  const notebook = opened.get(name)
  const { state, mayWrite, guests = [] } = known[name] ?? {}
  const isOwn = name?.startsWith(`${user}/`)

  element('user').textContent = user ?? ''
  element('notebooks').replaceChildren(...Object.keys(known).sort().map(option))
  element('notebooks').value = name
  element('guests').replaceChildren(...guests.map(guestRow))
  element('invitations').replaceChildren(...invitations.map(invitationRow))

  element('sharing').hidden = !isOwn || state !== 'member'
  element('leave').hidden = isOwn || state !== 'member'
  element('delete').hidden = !isOwn || state === 'gone'
  element('new').hidden = !notebook || state !== 'member' || !mayWrite
  element('remove').hidden = !notebook || state !== 'gone'

  // Attach the cards only if they are not attached yet, because attaching them again loses the
  // focus.
  const cards = notebook?.show()
  if (!cards?.isConnected) {
    // Blur the field first. A field that is detached during a composition never fires
    // `compositionend`.
    element('notes').querySelector(':focus')?.blur()
    element('notes').replaceChildren(cards ?? '')
  }
  showStatus()
}

function option(name) {
  const { owner, title } = partsOf(name)
  return new Option(owner === user ? title : `${title} (${owner})`, name)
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

  const text = statusText(notebook)
  const status = element('status')
  if (status.textContent !== text) status.textContent = text
  // The tooltip's message contains the request id, with which an operator can find the request.
  status.title = notebook?.copy.status.error?.message ?? ''
  status.classList.toggle('saved', text === 'Saved' || text === 'Read only')
  element('notes').classList.toggle('failing', Boolean(notebook?.copy.status.error))
  element('sign-in').hidden = !isSignedOut
}

function statusText(notebook) {
  if (notebook?.error) return `Not saved: ${notebook.error.message}`
  if (isSignedOut) return 'Not signed in'
  if (user && !selected()) return 'Add a notebook to begin'
  if (!notebook) return accountError?.message ?? 'Connecting'

  const { state } = known[selected()]
  const why = partsOf(selected()).owner === user ? 'Deleted' : 'No longer shared with you'
  if (state === 'gone') return `${why}: edits stay on this device`
  if (state === 'deleting') return 'Being deleted: if this lasts, delete it again'
  return failureText(notebook.copy.status) ?? progressText(notebook)
}

function failureText({ offline, unsent, error }) {
  if (!error) return undefined
  if (error.code === 'SlowDown') return 'Slowed down: edits wait for your rate limit'
  if (error.code === 'QuotaExceeded') {
    return 'This notebook is full: shorten notes, or delete for good'
  }
  if (error.code === 'AccessDenied') return 'Read only: your earlier edits stay on this device'
  if (error.code === 'MaybeSent') return 'A note is held back: edit it to send it'

  // A local copy that cannot get credentials reports itself as offline. Prefer the backend's error
  // message, if there is one.
  if (accountError && !(accountError instanceof Unreachable)) return accountError.message
  if (offline && unsent) return `Offline, ${unsent} ${unsent === 1 ? 'note' : 'notes'} to send`
  return offline ? 'Offline' : `Not sent: ${error.message}`
}

function progressText(notebook) {
  const { live, unsent } = notebook.copy.status
  const kB = Math.round(notebook.largestUnsentBytes / 1000)
  if (kB >= LARGE_NOTE_KB) return `Sending a large note whole (${kB} kB)`
  if (!live && notebook.hasBeenLive) return 'Catching up: the notebook or the network is busy'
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
  const notebook = opened.get(name)
  const hasEdits = notebook.isSaving || notebook.copy.status.unsent > 0
  return !hasEdits || confirmDiscard()
}

function isSaving() {
  return [...opened.values()].some((notebook) => notebook?.isSaving)
}

async function removeFromDevice(name) {
  await opened.get(name).copy.erase({ discardUnsent: true })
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
  location.replace('removed.html')
}

element('new').onclick = () => {
  showMenu(false)
  showTrash(false)
  opened.get(selected()).addNote()
}
element('more').onclick = () => showMenu(element('menu').hidden)
element('trash').onclick = () => showTrash(element('trash').ariaPressed === 'false')
element('notebooks').onchange = ({ target }) => select(target.value)

element('create').onsubmit = action(async (form) => {
  const title = form.elements.notebook.value.trim()
  await call('create', { title })
  form.reset()
  await refresh()
  select(`${user}/${title}`)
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
  await removeFromDevice(name)
})

element('delete').onclick = action(async () => {
  const name = selected()
  if (!confirm(`Delete “${partsOf(name).title}” and all its notes? This cannot be undone.`)) return
  await change('delete', name)
  await removeFromDevice(name)
})

element('remove').onclick = action(async () => {
  if (mayDiscard(selected())) await removeFromDevice(selected())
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
