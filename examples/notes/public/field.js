// Binds an <input> or a <textarea> to a `Y.Text`. Both count in UTF-16 code units.

import { Y } from './libraries.js'

/** Edits with shorter pauses between them are undone together. */
const UNDO_DELAY_MS = 500

export class Field {
  /** Whether an input method has an unfinished word here. A change of the value would break it. */
  isComposing = false
  #text
  #history
  #onEdit

  constructor(element, text, onEdit) {
    this.element = element
    this.#text = text
    this.#onEdit = onEdit
    // The browser's own history cannot tell this user's edits from those of others.
    this.#history = new Y.UndoManager(text, {
      trackedOrigins: new Set([this]),
      captureTimeout: UNDO_DELAY_MS,
    })

    element.addEventListener('input', () => this.#takeInput())
    element.addEventListener('keydown', (event) => this.#undoOrRedo(event, shortcutOf(event)))
    element.addEventListener('beforeinput', (event) => this.#undoOrRedo(event, event.inputType))
    element.addEventListener('compositionstart', () => this.#setComposing(true))
    element.addEventListener('compositionend', () => this.#setComposing(false))
  }

  /** The selection as relative positions, which stay with their characters when the text changes. */
  get selection() {
    const { selectionStart, selectionEnd, selectionDirection } = this.element
    // A caret stays with the character before it, so two people's words do not interleave.
    const end = Y.createRelativePositionFromTypeIndex(this.#text, selectionEnd, -1)
    const start = selectionStart === selectionEnd
      ? end
      : Y.createRelativePositionFromTypeIndex(this.#text, selectionStart)
    return { start, end, direction: selectionDirection }
  }

  /** Shows the text after a change from elsewhere, with the `selection` from before that change. */
  redraw({ start, end, direction }) {
    if (this.#typed === this.#expected) return
    this.#draw()
    this.element.setSelectionRange(this.#indexOf(start), this.#indexOf(end), direction)
  }

  /** Half a surrogate pair cannot be stored. */
  get #typed() {
    return this.element.value.toWellFormed()
  }

  /** The element would drop these line breaks, which would shift every position behind them. */
  get #expected() {
    return this.#text.toString().replace(this.element.type === 'textarea' ? /\r/g : /[\r\n]/g, ' ')
  }

  #indexOf(position) {
    return Y.createAbsolutePositionFromRelativePosition(position, this.#text.doc).index
  }

  /** Leaves the caret behind the change. */
  #draw() {
    const { start, removed, inserted } = difference(this.#typed, this.#expected)
    this.element.setRangeText(inserted, start, start + removed.length, 'end')
  }

  #takeInput() {
    const change = difference(this.#expected, this.#typed, this.element.selectionEnd)
    this.#text.doc.transact(() => this.#text.applyDelta(deltaOf(change)), this)
    this.#onEdit()
  }

  #undoOrRedo(event, command) {
    if (command !== 'historyUndo' && command !== 'historyRedo') return
    if (this.isComposing || this.element.readOnly) return
    event.preventDefault()

    const step = command === 'historyUndo' ? this.#history.undo() : this.#history.redo()
    if (!step) return
    this.#draw()
    this.#onEdit()
  }

  /** A composed word is undone in one step, however long the user took to choose it. */
  #setComposing(isComposing) {
    this.isComposing = isComposing
    this.#history.captureTimeout = isComposing ? Infinity : UNDO_DELAY_MS
    if (isComposing) this.#history.stopCapturing()
  }
}

/** A browser sends no `beforeinput` for these keys while its own history is empty. */
function shortcutOf({ ctrlKey, metaKey, altKey, shiftKey, keyCode }) {
  if (altKey || !(ctrlKey || metaKey)) return undefined
  // Unlike `key`, this is a Latin letter on a Greek or Cyrillic keyboard too.
  const letter = String.fromCharCode(keyCode)
  if (letter === 'Z') return shiftKey ? 'historyRedo' : 'historyUndo'
  return letter === 'Y' && ctrlKey ? 'historyRedo' : undefined
}

/** The range in which two texts differ. The `caret` in `text` decides between equal letters. */
function difference(old, text, caret = text.length) {
  const shorter = Math.min(old.length, text.length)
  const startMax = shorter - (text.length - caret)
  let start = 0
  while (start < startMax && old[start] === text[start]) start++
  let tail = 0
  while (start + tail < shorter && old.at(-1 - tail) === text.at(-1 - tail)) tail++

  // Two emoji can share half of a surrogate pair, and Yjs destroys a pair that is split.
  if (splitsPair(old, start)) start--
  if (splitsPair(old, old.length - tail)) tail--
  const removed = old.slice(start, old.length - tail)
  return { start, removed, inserted: text.slice(start, text.length - tail) }
}

function splitsPair(text, index) {
  return text.codePointAt(index - 1) > 0xffff
}

/** Lines that a paste brings back are kept, and with them other people's carets and edits. */
function deltaOf({ start, removed, inserted }) {
  const delta = [{ retain: start }]
  let rest = inserted
  for (const line of removed.split(/^/m)) {
    const at = line.trim() ? rest.indexOf(line) : -1
    if (at < 0) {
      delta.push({ delete: line.length })
    } else {
      delta.push({ insert: rest.slice(0, at) }, { retain: line.length })
      rest = rest.slice(at + line.length)
    }
  }
  return [...delta, { insert: rest }]
}
