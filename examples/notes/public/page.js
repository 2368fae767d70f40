// The page around the notes: the list of notebooks, their guests, and the status. It starts from
// what this browser knew last, so only the first visit waits for the network.

import { call, isSignedOut, Unreachable } from './backend.js'
import { Notebook } from './notebook.js'

/** How soon a visible page shows an invitation. */
const REFRESH_MS = 3_000
/** From this size on, the status names a note's size as the reason for a wait. */
const LARGE_NOTE_KB = 10

const element = (id) => document.getElementById(id)
let user = localStorage.getItem('user')
/** By `OWNER/TITLE`, each notebook's `guests` and `state`: that of sharing.js, or `gone`. */
let known = remembered()
/** By the same names. All notebooks sync, whichever is shown. */
const opened = new Map()
/** The names of the notebooks that the user may accept. They have no copy until then. */
let invitations = []
let refreshes = 0
/** Why the last refresh has failed. */
let accountError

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
  if (number !== refreshes) return
  accountError = reason
  showStatus()
  if (!account) return

  if (user && user !== account.user) {
    localStorage.setItem('user', account.user)
    return location.reload()
  }

  // A notebook that is gone from the list may hold unsent edits, so only the user removes it.
  user = account.user
  const before = JSON.stringify([known, invitations])
  known = remembered()
  for (const name in known) known[name] = { state: 'gone', guests: [] }
  Object.assign(known, account.notebooks)
  invitations = account.invitations
  if (JSON.stringify([known, invitations]) !== before) openAll()
  remember()

  // A copy that was denied pauses between its attempts, also once its share is back.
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
  // This tab or another has removed these, which has closed their copies.
  for (const name of opened.keys()) if (!known[name]) opened.delete(name)
  for (const name in known) if (!opened.has(name)) open(name).catch(complain)
  showNotebooks()
}

async function open(name) {
  // The name is taken at once, so that a refresh does not open a second copy.
  opened.set(name, undefined)
  const notebook = await Notebook.open(user, name, showStatus)
  opened.set(name, notebook)
  showNotebooks()
}

function showNotebooks() {
  const name = selected()
  const notebook = opened.get(name)
  const { state, guests = [] } = known[name] ?? {}
  const isOwn = name?.startsWith(`${user}/`)

  element('user').textContent = user ?? ''
  element('notebooks').replaceChildren(...Object.keys(known).sort().map(option))
  element('notebooks').value = name
  element('guests').replaceChildren(...guests.map(guestButton))
  element('invitations').replaceChildren(...invitations.map(invitationRow))

  element('share').hidden = !isOwn || state !== 'member'
  element('leave').hidden = isOwn || state !== 'member'
  element('delete').hidden = !isOwn || state === 'gone'
  element('new').hidden = !notebook || state !== 'member'
  element('remove').hidden = !notebook || state !== 'gone'

  // Attaching the cards again would take the focus from them.
  const cards = notebook?.show()
  if (!cards?.isConnected) {
    // A field that is detached in the middle of a composition never reports its end.
    element('notes').querySelector(':focus')?.blur()
    element('notes').replaceChildren(cards ?? '')
  }
  showStatus()
}

function option(name) {
  const { owner, title } = partsOf(name)
  return new Option(owner === user ? title : `${title} (${owner})`, name)
}

function guestButton({ guest, state }) {
  const label = state === 'invited' ? `Cancel ${guest}'s invitation` : `Stop sharing with ${guest}`
  return button(label, () => change('withdraw', selected(), guest))
}

function invitationRow(name) {
  const { owner, title } = partsOf(name)
  const text = document.createElement('span')
  text.textContent = `${owner} invites you to “${title}”`

  const row = document.createElement('li')
  const accept = button('Accept', () => change('accept', name).then(() => select(name)))
  row.append(text, accept, button('Decline', () => change('leave', name)))
  return row
}

function button(label, work) {
  const button = document.createElement('button')
  button.textContent = label
  button.onclick = action(work)
  return button
}

function showStatus() {
  const notebook = opened.get(selected())
  const text = statusText(notebook)
  const status = element('status')
  if (status.textContent !== text) status.textContent = text
  // The message has the request id, by which an operator finds the request.
  status.title = notebook?.copy.status.error?.message ?? ''
  status.classList.toggle('saved', text === 'Saved')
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
  if (error.code === 'SlowDown') return 'Slowed down: edits wait for this notebook’s rate limit'
  if (error.code === 'QuotaExceeded') return 'This notebook is full: shorten or delete a note'
  if (error.code === 'MaybeSent') return 'A note is held back: edit it to send it'

  // A copy that gets no credentials counts as offline, although the server may have said why.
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
  return live ? 'Saved' : 'Connecting'
}

function complain(error) {
  element('problem').textContent = error.message
}

/** An event handler that clears the last problem, and shows why its `work` has failed. */
function action(work) {
  return (event) => {
    event.preventDefault()
    element('problem').textContent = ''
    work(event.target).catch(complain)
  }
}

async function change(verb, name, guest) {
  await call(verb, { ...partsOf(name), guest })
  await refresh()
}

function mayDiscard(name) {
  const notebook = opened.get(name)
  const hasEdits = notebook.isSaving || notebook.copy.status.unsent > 0
  return !hasEdits || confirm('Some edits exist only on this device. Discard them?')
}

async function removeFromDevice(name) {
  await opened.get(name).copy.erase({ discardUnsent: true })
  delete known[name]
  remember()
  openAll()
}

element('new').onclick = () => opened.get(selected()).addNote()
element('notebooks').onchange = ({ target }) => select(target.value)

element('create').onsubmit = action(async (form) => {
  const title = form.elements.notebook.value.trim()
  await call('create', { title })
  form.reset()
  await refresh()
  select(`${user}/${title}`)
})

element('share').onsubmit = action(async (form) => {
  await change('share', selected(), form.elements.guest.value.trim())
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

addEventListener('beforeunload', (event) => {
  if ([...opened.values()].some((notebook) => notebook?.isSaving)) event.preventDefault()
})
addEventListener('storage', () => {
  known = remembered()
  openAll()
})
addEventListener('hashchange', showNotebooks)
addEventListener('focus', refresh)
addEventListener('online', action(refresh))

// A browser refuses the worker if it does not trust the certificate. The rest works without it.
navigator.serviceWorker?.register('offline.js').catch(console.warn)
openAll()
keepRefreshing()
