// Shows a notebook as cards. The first line of a note is its title.

import { Notebook } from './notebook.js'

const HUES = [90, 150, 240, 20, 300]
const [list, status, template, signOut] = ['notes', 'status', 'note', 'sign-out'].map((id) => document.getElementById(id))
const cards = new Map()

const secret = location.hash.slice(1) || (localStorage.secret ??= crypto.randomUUID())
history.replaceState(null, '', `#${secret}`)
addEventListener('hashchange', () => location.reload())
navigator.serviceWorker?.register('offline.js')

const notebook = new Notebook(secret, render)
render()

document.getElementById('new').onclick = () => {
  // Ids sort by the time of their creation.
  const id = `${Date.now()}-${crypto.randomUUID().slice(0, 8)}`
  notebook.edit(id, '\n')
  cards.get(id).querySelector('input').focus()
}

signOut.onclick = () => {
  const link = notebook.newLink()
  if (localStorage.secret === secret) localStorage.secret = link
  location.replace(`#${link}`)
}

function render() {
  document.body.classList.toggle('signed-out', notebook.isSignedOut)
  signOut.disabled = !notebook.isLive
  const ids = notebook.ids().filter((id) => notebook.note(id).text !== null).sort().reverse()
  const unsent = notebook.unsent()
  for (const [id, card] of cards) {
    if (ids.includes(id)) continue
    card.remove()
    cards.delete(id)
  }
  ids.forEach((id, index) => {
    if (!cards.has(id)) cards.set(id, list.insertBefore(newCard(id), list.children[index] ?? null))
    const [title, ...lines] = notebook.note(id).text.split('\n')
    show(cards.get(id).querySelector('input'), title)
    show(cards.get(id).querySelector('textarea'), lines.join('\n'))
    cards.get(id).querySelector('small').textContent = unsent.includes(id) && notebook.error ? 'Only on this device' : ''
  })
  const text = statusText(unsent.length)
  if (status.textContent !== text) status.textContent = text
  // The message has the request id, by which an operator finds the request.
  status.title = notebook.error?.message ?? ''
  status.classList.toggle('saved', text === 'Saved')
}

function statusText(unsent) {
  if (notebook.isSignedOut) return 'Signed out: open the new link'
  if (notebook.error?.code === 'SlowDown') return 'Slowed down: your edits will be sent shortly'
  if (notebook.error?.code === 'QuotaExceeded') return 'Your notebook is full: shorten or delete a note'
  if (notebook.isOffline) return unsent ? `Offline, ${unsent} ${unsent === 1 ? 'note' : 'notes'} to send` : 'Offline'
  if (notebook.error) return `Not saved: ${notebook.error.message}`
  if (!notebook.isLive) return 'Connecting'
  return unsent ? 'Saving' : 'Saved'
}

function newCard(id) {
  const card = template.content.firstElementChild.cloneNode(true)
  const [title, body] = card.querySelectorAll('input, textarea')
  card.style.setProperty('--hue', HUES[[...id].reduce((sum, c) => sum + c.charCodeAt(0), 0) % HUES.length])
  card.oninput = () => notebook.edit(id, `${title.value}\n${body.value}`)
  card.querySelector('button').onclick = () => notebook.edit(id, null)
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
