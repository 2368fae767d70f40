// The page around the notes: the list of notebooks, their guests, and the status. It starts from
// what this browser knew last, so only the first visit waits for the network.

import { call, isSignedOut } from './backend.js'
import { Notebook } from './notebook.js'

/** How soon a page that stays in front shows a notebook that was shared with its user. */
const REFRESH_MS = 60_000
/** A first visit has nothing to show without an answer, so it asks again sooner. */
const RETRY_MS = 3_000

const element = (id) => document.getElementById(id)
let user = localStorage.getItem('user')
/** By `OWNER/TITLE`, each notebook's `guests`, and whether it `isWithdrawn`. */
let known = remembered()
/** By the same names. All notebooks sync, whichever is shown. */
const opened = new Map()
let refreshes = 0

function remembered() {
  return JSON.parse(localStorage.getItem(`notebooks of ${user}`)) ?? {}
}

function remember() {
  localStorage.setItem('user', user)
  localStorage.setItem(`notebooks of ${user}`, JSON.stringify(known))
}

function selected() {
  const name = new URLSearchParams(location.hash.slice(1)).get('notebook')
  return Object.hasOwn(known, name) ? name : `${user}/Notes`
}

function select(notebook) {
  location.hash = new URLSearchParams({ notebook })
}

/** Asks the backend who is signed in, and which notebooks they have. */
async function refresh() {
  const number = ++refreshes
  const account = await call('account').catch(() => undefined)
  if (!account && !user && !isSignedOut) setTimeout(refresh, RETRY_MS)
  if (!account || number !== refreshes) return showStatus()
  if (user && user !== account.user) {
    localStorage.setItem('user', account.user)
    return location.reload()
  }

  // A notebook that is gone from the list may hold unsent edits, so only the user removes it.
  user = account.user
  const before = JSON.stringify(known)
  known = remembered()
  for (const name in known) known[name] = { guests: [], isWithdrawn: true }
  Object.assign(known, account.notebooks)
  if (JSON.stringify(known) !== before) openAll()
  remember()
}

function openAll() {
  // Another tab has removed these, which has closed their copies.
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

  // A denial may mean that the share was withdrawn.
  let wasDenied = false
  notebook.copy.addEventListener('change', () => {
    const isDenied = notebook.copy.status.error?.name === 'Denied'
    if (isDenied !== wasDenied) refresh()
    wasDenied = isDenied
  })
}

function showNotebooks() {
  const name = selected()
  const notebook = opened.get(name)
  const { guests = [], isWithdrawn = false } = known[name] ?? {}

  element('user').textContent = user ?? ''
  element('notebooks').replaceChildren(...Object.keys(known).sort().map(option))
  element('notebooks').value = name
  element('guests').replaceChildren(...guests.map(guestButton))
  element('share').hidden = !name.startsWith(`${user}/`) || isWithdrawn
  element('new').hidden = !notebook || isWithdrawn
  element('remove').hidden = !notebook || !isWithdrawn
  // Attaching the cards again would take the focus from them.
  if (!notebook?.element.isConnected) element('notes').replaceChildren(notebook?.element ?? '')
  showStatus()
}

function option(name) {
  const [owner, title] = name.split('/')
  return new Option(owner === user ? title : `${title} (${owner})`, name)
}

function guestButton(guest) {
  const button = document.createElement('button')
  button.textContent = `Stop sharing with ${guest}`
  button.onclick = action(() => changeShare('withdraw', guest))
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
  if (!notebook) return 'Connecting'
  if (known[selected()].isWithdrawn) return 'No longer shared with you: edits stay on this device'

  const { live, offline, unsent, error } = notebook.copy.status
  if (error?.code === 'SlowDown') return 'Slowed down: your edits will be sent shortly'
  if (error?.code === 'QuotaExceeded') return 'This notebook is full: shorten or delete a note'
  if (error?.code === 'MaybeSent') return 'A note may have an edit twice: edit it to send it'
  if (offline && unsent) return `Offline, ${unsent} ${unsent === 1 ? 'note' : 'notes'} to send`
  if (offline) return 'Offline'
  if (error) return `Not sent: ${error.message}`
  if (!live) return 'Connecting'
  return unsent || notebook.isSaving ? 'Saving' : 'Saved'
}

function complain(error) {
  element('problem').textContent = error.message
}

/** The handler of a button or a form, which shows why its `work` has failed. */
function action(work) {
  return (event) => {
    event.preventDefault()
    element('problem').textContent = ''
    work(event.target).catch(complain)
  }
}

async function changeShare(change, guest) {
  const [, title] = selected().split('/')
  await call(change, { title, guest })
  await refresh()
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
  await changeShare('share', form.elements.guest.value.trim())
  form.reset()
})

element('remove').onclick = action(async () => {
  const name = selected()
  const { copy } = opened.get(name)
  const discardUnsent = copy.status.unsent > 0
  if (discardUnsent && !confirm('Some edits exist only on this device. Discard them?')) return

  await copy.erase({ discardUnsent })
  opened.delete(name)
  delete known[name]
  remember()
  showNotebooks()
})

addEventListener('beforeunload', (event) => {
  if ([...opened.values()].some((notebook) => notebook?.isSaving)) event.preventDefault()
})
addEventListener('hashchange', showNotebooks)
addEventListener('focus', refresh)
addEventListener('online', refresh)
setInterval(refresh, REFRESH_MS)

// A browser refuses the worker if it does not trust the certificate. The rest works without it.
navigator.serviceWorker?.register('offline.js').catch(console.warn)
openAll()
refresh()
