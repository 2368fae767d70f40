// Shows a user's notes as cards. The first line of a note is its title.

import { LocalCopy } from './local-copy.js'
import { merge } from './merge.js'
import { partitionOf, successorOf } from './session.js'

const HUES = [90, 150, 240, 20, 300]
const [list, status, template, signOut] = ['notes', 'status', 'note', 'sign-out'].map((id) => document.getElementById(id))
const cards = new Map()
let [notes, edits, storedEdits, isSignedOut] = [undefined, 0, 0, false]

const link = location.hash.slice(1) || (localStorage.link ??= crypto.randomUUID())
history.replaceState(null, '', `#${link}`)
addEventListener('hashchange', () => location.reload())
addEventListener('beforeunload', (event) => storedEdits < edits && event.preventDefault())
navigator.serviceWorker?.register('offline.js')
open().catch(complain)

async function open() {
  const partition = await partitionOf(link, leave)
  notes = await LocalCopy.open(partition, { merge: (...sides) => merge(...sides.map((side) => side.text())) })
  notes.addEventListener('change', render)
  await render()
}

function leave() {
  isSignedOut = true
  notes?.close()
  document.body.classList.add('signed-out')
  status.textContent = `Signed out: open the new link${notes?.status.unsent ? ' to send your edits' : ''}`
}

function complain(error) {
  if (!isSignedOut) status.textContent = `Not saved: ${error.message}`
}

document.getElementById('new').onclick = () => {
  // Ids sort by the time of their creation.
  const id = `${Date.now()}-${crypto.randomUUID().slice(0, 8)}`
  list.prepend(newCard(id))
  cards.get(id).querySelector('input').focus()
  cards.get(id).oninput()
}

signOut.onclick = () => {
  const successor = successorOf(link)
  if (localStorage.link === link) localStorage.link = successor
  location.replace(`#${successor}`)
}

/** An edit takes a moment to reach the disk. Until then, the browser asks before it leaves the page. */
function edit(storing) {
  const number = ++edits
  showStatus()
  storing.then(() => (storedEdits = number)).then(render, complain)
}

async function render() {
  // A card must not go back to before a keystroke. The last edit renders when it is stored.
  if (isSignedOut || storedEdits < edits) return
  const before = edits
  const items = new Map((await notes.entries()).reverse())
  if (isSignedOut || edits !== before) return
  for (const [id, card] of cards) if (!items.has(id) && cards.delete(id)) card.remove()
  ;[...items].forEach(([id, item], index) => {
    const card = cards.get(id) ?? list.insertBefore(newCard(id), list.children[index] ?? null)
    const [title, ...lines] = (card.shown = item.text()).split('\n')
    show(card.querySelector('input'), title)
    show(card.querySelector('textarea'), lines.join('\n'))
    card.querySelector('small').textContent = item.isUnsent && notes.status.error ? 'Only on this device' : ''
  })
  showStatus()
}

function showStatus() {
  const text = statusText(notes.status)
  if (status.textContent !== text) status.textContent = text
  // The message has the request id, by which an operator finds the request.
  status.title = notes.status.error?.message ?? ''
  status.classList.toggle('saved', text === 'Saved')
  signOut.disabled = text !== 'Saved'
}

function statusText({ live, offline, unsent, error }) {
  if (error?.code === 'SlowDown') return 'Slowed down: your edits will be sent shortly'
  if (error?.code === 'QuotaExceeded') return 'Your notebook is full: shorten or delete a note'
  if (offline) return unsent ? `Offline, ${unsent} ${unsent === 1 ? 'note' : 'notes'} to send` : 'Offline'
  if (error) return `Not saved: ${error.message}`
  if (!live) return 'Connecting'
  return unsent || storedEdits < edits ? 'Saving' : 'Saved'
}

function newCard(id) {
  const card = template.content.firstElementChild.cloneNode(true)
  const [title, body] = card.querySelectorAll('input, textarea')
  card.style.setProperty('--hue', HUES[[...id].reduce((sum, c) => sum + c.charCodeAt(0), 0) % HUES.length])
  card.oninput = () => {
    const [before, typed] = [card.shown, `${title.value}\n${body.value}`]
    card.shown = typed
    // The copy may hold another device's edit that the card does not show yet.
    edit(notes.update(id, (item) => merge(before, typed, item.text())))
  }
  card.querySelector('button').onclick = () => edit(notes.delete(id))
  cards.set(id, card)
  return card
}

/** Replaces only the part of a field that differs, so that the caret stays where the user is typing. */
function show(field, text) {
  const old = field.value
  if (old === text) return
  const shorter = Math.min(old.length, text.length)
  let [head, tail] = [0, 0]
  while (head < shorter && old[head] === text[head]) head++
  while (head + tail < shorter && old.at(-1 - tail) === text.at(-1 - tail)) tail++
  field.setRangeText(text.slice(head, text.length - tail), head, old.length - tail)
}
