// Merges the values of a note, for sandbox.js. Each value is a whole Yjs document.

import { Y } from './libraries.js'

onmessage = ({ data: values }) => {
  try {
    // Merging in a new document also drops the deleted text that a card keeps for undo.
    const merged = Y.encodeStateAsUpdate(load(values))
    // The page will apply `merged` to its own document on the main thread, so try that step here
    // first.
    load([values[0], merged])
    postMessage({ merged })
  } catch (error) {
    postMessage({ problem: error.message })
  }
}
postMessage('ready')

function load(values) {
  const doc = new Y.Doc()
  const texts = ['title', 'body', 'trash'].map((name) => doc.getText(name))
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
