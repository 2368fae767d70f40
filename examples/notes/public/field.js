// Binds an <input> or a <textarea> to a `Y.Text`. Both measure positions in UTF-16 code units.

import { Y } from './libraries.js'

/** Edits that are less than this far apart are undone in one step. */
const UNDO_DELAY_MS = 500

export class Field {
  /**
   * Whether an input method is composing text in this field. Changing the element's value would
   * interrupt the composition.
   */
  isComposing = false
  #text
  #history
  #onEdit

  constructor(element, text, onEdit) {
    this.element = element
    this.#text = text
    this.#onEdit = onEdit
    // Use Yjs's undo history, because the browser's history cannot distinguish this user's edits
    // from remote edits.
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
    // Attach the caret to the character before it, so that the words of two people who type at the
    // same position do not interleave.
    const end = Y.createRelativePositionFromTypeIndex(this.#text, selectionEnd, -1)
    const start = selectionStart === selectionEnd
      ? end
      : Y.createRelativePositionFromTypeIndex(this.#text, selectionStart)
    return { start, end, direction: selectionDirection }
  }

  /**
   * Updates the element after a remote change, and restores the `selection` that was saved before
   * that change.
   */
  redraw({ start, end, direction }) {
    if (this.#typed === this.#expected) return
    this.#draw()
    this.element.setSelectionRange(this.#indexOf(start), this.#indexOf(end), direction)
  }

  /** The element's value, with lone surrogates replaced because they cannot be stored. */
  get #typed() {
    return this.element.value.toWellFormed()
  }

  /**
   * The text that the element should show. Line breaks that the element would drop are replaced
   * with spaces, so that the positions after them do not shift.
   */
  get #expected() {
    return this.#text.toString().replace(this.element.type === 'textarea' ? /\r/g : /[\r\n]/g, ' ')
  }

  #indexOf(position) {
    return Y.createAbsolutePositionFromRelativePosition(position, this.#text.doc).index
  }

  /** Updates the element to match the `Y.Text`, and places the caret after the changed range. */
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

  /**
   * Records the start or end of a composition. A composed word becomes one undo step, however long
   * the user took to choose it.
   */
  #setComposing(isComposing) {
    this.isComposing = isComposing
    this.#history.captureTimeout = isComposing ? Infinity : UNDO_DELAY_MS
    if (isComposing) this.#history.stopCapturing()
  }
}

/**
 * Returns `historyUndo` or `historyRedo` if a key event is such a shortcut. A browser sends no
 * `beforeinput` event for these keys while its own undo history is empty.
 */
function shortcutOf({ ctrlKey, metaKey, altKey, shiftKey, keyCode }) {
  if (altKey || !(ctrlKey || metaKey)) return undefined
  // Unlike `key`, `keyCode` gives a Latin letter on a Greek or Cyrillic keyboard too.
  const letter = String.fromCharCode(keyCode)
  if (letter === 'Z') return shiftKey ? 'historyRedo' : 'historyUndo'
  return letter === 'Y' && ctrlKey ? 'historyRedo' : undefined
}

/**
 * Returns the single replacement that turns `old` into `text`. If repeated letters make its
 * position ambiguous, `caret`, the caret's position in `text`, decides.
 */
function difference(old, text, caret = text.length) {
  const shorter = Math.min(old.length, text.length)
  const startMax = shorter - (text.length - caret)
  let start = 0
  while (start < startMax && old[start] === text[start]) start++
  let tail = 0
  while (start + tail < shorter && old.at(-1 - tail) === text.at(-1 - tail)) tail++

  // Widen the range to whole surrogate pairs. Two emoji can have one surrogate in common, and Yjs
  // corrupts a pair that is split.
  if (splitsPair(old, start)) start--
  if (splitsPair(old, old.length - tail)) tail--
  const removed = old.slice(start, old.length - tail)
  return { start, removed, inserted: text.slice(start, text.length - tail) }
}

function splitsPair(text, index) {
  return text.codePointAt(index - 1) > 0xffff
}

/**
 * Converts a replacement into a Yjs delta. Lines that occur in both the removed and the inserted
 * text are retained, so that a paste preserves other users' carets and edits in those lines.
 */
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
