// Merges the values of a note, for sandbox.js. A stored value is JSON. Its field `yjs` is a whole
// Yjs document in base64. The fields `title`, `body` and `trashed` repeat the document's content,
// for the indexes and for programs without Yjs.

import { Y } from './libraries.js'

onmessage = ({ data: values }) => {
  try {
    // Merging in a new document also drops the deleted text that a card keeps for undo.
    const updates = values.map(updateOf)
    const doc = load(updates)
    const update = Y.encodeStateAsUpdate(doc)
    // The page will apply `update` to its own document on the main thread, so try that step here
    // first.
    load([updates[0], update])

    const [title, body, trash] = textsOf(doc).map(String)
    const stored = { title, body, trashed: trash !== '', yjs: update.toBase64() }
    postMessage({ merged: { update, value: new TextEncoder().encode(JSON.stringify(stored)) } })
  } catch (error) {
    postMessage({ problem: error.message })
  }
}
postMessage('ready')

function textsOf(doc) {
  return ['title', 'body', 'trash'].map((name) => doc.getText(name))
}

/** Returns the Yjs update in a stored value. A card's own value already is an update. */
function updateOf(value) {
  const text = new TextDecoder().decode(value)
  if (!text.startsWith('{"')) return value
  const { title = '', body = '', trashed, yjs } = JSON.parse(text)
  if (yjs !== undefined) return Uint8Array.fromBase64(yjs)

  // A program without Yjs has written the note. A fixed client id gives all pages the same document.
  const doc = new Y.Doc()
  doc.clientID = 0
  const contents = [title, body, trashed ? 'x' : '']
  textsOf(doc).forEach((text, at) => text.insert(0, String(contents[at])))
  return Y.encodeStateAsUpdate(doc)
}

function load(values) {
  const doc = new Y.Doc()
  const texts = textsOf(doc)
  for (const value of values) {
    if (!Y.decodeUpdate(value).structs.every(isPlainText)) throw new Error('it is not plain text')
    Y.applyUpdate(doc, value)
  }

  // Reject updates with missing dependencies. Yjs would apply them later, and could then delete
  // what the user types next.
  if (doc.store.pendingStructs || doc.store.pendingDs) throw new Error('it is incomplete')
  if (texts.some((text) => text.length !== text.toString().length)) {
    throw new Error('it is inconsistent')
  }
  return doc
}

function isPlainText({ content, length, parentSub }) {
  const isText = content instanceof Y.ContentString || content instanceof Y.ContentDeleted
  return isText && length > 0 && parentSub === null
}
