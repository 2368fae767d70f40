// Shows the notes of a `LocalCopy` as cards. Each item is a Yjs document with the texts `title`,
// `body` and `trash`. The text `trash` is non-empty while the note is in the trash, so that moving
// a note to the trash merges like any other edit.

import { partitionOf } from './backend.js'
import { Field } from './field.js'
import { LocalCopy, Y } from './libraries.js'
import { mergeValues, Unreadable } from './sandbox.js'

const HUES = [90, 150, 240, 20, 300]

export class Notebook {
  /** The error of the last failed attempt to read or write the notes on this device, if any. */
  error
  /** Whether the local copy has caught up with the server at least once since the page opened. */
  hasBeenLive = false
  #element
  #cards = new Map()
  /** The ids of the notes that are queued for `#reconcile`. */
  #scheduled = new Set()
  #lastTask = Promise.resolve()
  #onChange

  static async open(user, name, mayWrite, onChange) {
    // A deleted note has no values, so an edit wins over a deletion.
    const merge = (_base, local, remote) => mergeValues([...local.values, ...remote.values])
    // Only a writer gets a merge function, because a local copy writes the merged value back.
    const options = mayWrite ? { user, merge } : { user }
    const copy = await LocalCopy.open(partitionOf(user, ...name.split('/')), options)
    return new Notebook(copy, mayWrite, onChange)
  }

  constructor(copy, mayWrite, onChange) {
    this.copy = copy
    this.mayWrite = mayWrite
    this.#onChange = onChange
    copy.addEventListener('change', ({ keys }) => {
      this.hasBeenLive ||= copy.status.live
      if (this.#element) keys.forEach((id) => this.#schedule(id))
      onChange()
    })
  }

  get isSaving() {
    return [...this.#cards.values()].some((card) => card.unsavedEdits > 0)
  }

  get trashedCount() {
    return [...this.#cards.values()].filter((card) => card.isTrashed).length
  }

  get largestUnsentBytes() {
    return Math.max(0, ...[...this.#cards.values()].map((card) => card.unsentBytes))
  }

  /**
   * Returns the element that contains the cards. The first call creates the element and starts to
   * draw the cards.
   */
  show() {
    if (this.#element) return this.#element
    this.#element = document.createElement('section')
    this.#element.classList.toggle('read-only', !this.mayWrite)
    this.#inTurn(async () => {
      for (const [id] of await this.copy.entries({ reverse: true })) this.#schedule(id)
    })
    return this.#element
  }

  addNote() {
    const card = this.#addCard(newId())
    card.element.hidden = false
    card.element.querySelector('input').focus()
    this.#save(card)
  }

  /**
   * Queues `task`. Tasks run one at a time, so that a stale read cannot bring back a deleted card.
   */
  #inTurn(task) {
    const done = this.#lastTask.then(task).catch((error) => (this.error = error))
    this.#lastTask = done
    done.then(this.#onChange)
  }

  #save(card) {
    card.unsavedEdits++
    this.#schedule(card.id)
    this.#onChange()
  }

  #schedule(id) {
    if (this.#scheduled.has(id)) return
    this.#scheduled.add(id)
    this.#inTurn(() => {
      this.#scheduled.delete(id)
      return this.#reconcile(id)
    })
  }

  /**
   * Merges a note's card with its item in the local copy: shows the item's changes in the card, and
   * writes the card's unsaved edits to the item.
   */
  async #reconcile(id, { discardUnreadable = false } = {}) {
    const item = await this.copy.get(id)
    if (!item.exists && !this.#cards.get(id)?.unsavedEdits) return this.#removeCard(id)

    const card = this.#cards.get(id) ?? this.#addCard(id)
    const edits = card.unsavedEdits
    const { merged, isDamaged } = await mergeReadable(card.value, item.values)
    card.show(merged, { isDamaged, isUnsent: item.isUnsent })

    // Never discard an unreadable value unless the user asks, because a faster device may be able
    // to read it.
    if (edits === 0 && !(isDamaged && discardUnreadable)) return
    if (isDamaged && !discardUnreadable) {
      // Save the edits that were made before the damage was detected as a second note, so that they
      // are not lost.
      await this.copy.set(card.spareId, merged)
    } else {
      // A change that has arrived since `item` was read goes to `merge`. `set` also sends a note that
      // was held back as `MaybeSent`, which is safe because Yjs never applies an edit twice.
      await this.copy.set(id, merged, { basedOn: item })
      // Choose a new spare id. The user may edit the second note, so it must not be overwritten if
      // this note is damaged again.
      card.spareId = newId()
    }
    card.unsavedEdits -= edits
    this.error = undefined
  }

  async #delete(id) {
    await this.copy.delete(id)
    this.error = undefined
    this.#removeCard(id)
  }

  #addCard(id) {
    const card = new Card(id, this.mayWrite, () => this.#save(card))
    card.element.addEventListener('compositionend', () => this.#schedule(id))
    card.element.querySelector('.erase').onclick = () => {
      if (confirm('Delete this note for everybody? This cannot be undone.')) {
        this.#inTurn(() => this.#delete(id))
      }
    }
    card.element.querySelector('.damage button').onclick = () => {
      this.#inTurn(() => this.#reconcile(id, { discardUnreadable: true }))
    }
    this.#cards.set(id, card)

    let older = this.#element.firstElementChild
    while (older && older.dataset.id > id) older = older.nextElementSibling
    this.#element.insertBefore(card.element, older)
    return card
  }

  #removeCard(id) {
    this.#cards.get(id)?.element.remove()
    this.#cards.delete(id)
  }
}

class Card {
  element = document.getElementById('note').content.firstElementChild.cloneNode(true)
  /** The number of edits that have not been written to the local copy yet. */
  unsavedEdits = 0
  /** The size of the note's value while the server has not confirmed an edit, and otherwise 0. */
  unsentBytes = 0
  /** The id under which the card's edits are saved while the note's own item is damaged. */
  spareId = newId()
  #doc = new Y.Doc()
  #trash = this.#doc.getText('trash')
  #fields
  #mayWrite

  constructor(id, mayWrite, onEdit) {
    this.id = id
    this.#mayWrite = mayWrite
    this.#fields = [
      new Field(this.element.querySelector('input'), this.#doc.getText('title'), onEdit),
      new Field(this.element.querySelector('textarea'), this.#doc.getText('body'), onEdit),
    ]
    this.element.querySelector('.delete').onclick = () => {
      this.#trash.insert(0, 'x')
      onEdit()
    }
    this.element.querySelector('.restore').onclick = () => {
      this.#trash.delete(0, this.#trash.length)
      onEdit()
    }

    this.element.dataset.id = id
    const sum = [...id].reduce((sum, character) => sum + character.charCodeAt(0), 0)
    this.element.style.setProperty('--hue', HUES[sum % HUES.length])
  }

  get value() {
    return Y.encodeStateAsUpdate(this.#doc)
  }

  get isTrashed() {
    return this.#trash.length > 0
  }

  show(value, { isDamaged, isUnsent }) {
    this.element.classList.toggle('unsent', isUnsent)
    this.unsentBytes = isUnsent ? value.length : 0
    // Do not interrupt a composition. The note is redrawn when the composition ends.
    if (this.#fields.some((field) => field.isComposing)) return

    const selections = this.#fields.map((field) => field.selection)
    Y.applyUpdate(this.#doc, value)
    this.#fields.forEach((field, at) => field.redraw(selections[at]))

    // Show the card only now, when it is known whether the note is in the trash.
    this.element.hidden = false
    this.element.classList.toggle('trashed', this.isTrashed)
    this.element.classList.toggle('damaged', isDamaged)
    const isReadOnly = isDamaged || this.isTrashed || !this.#mayWrite
    for (const field of this.#fields) field.element.readOnly = isReadOnly
  }
}

/** Returns a new note id. Ids sort by creation time. */
function newId() {
  return `${Date.now()}-${crypto.randomUUID().slice(0, 8)}`
}

/**
 * Merges `own`, the note's value in this tab, with its `stored` values, and reports whether any
 * stored value was unreadable. The values are added one at a time, so that an unreadable value does
 * not prevent the other values from being merged.
 */
async function mergeReadable(own, stored) {
  const readable = [own]
  let merged
  let isDamaged = false
  for (const value of stored) {
    try {
      merged = await mergeValues([...readable, value])
      readable.push(value)
    } catch (error) {
      if (!(error instanceof Unreadable)) throw error
      isDamaged = true
    }
  }
  return { merged: merged ?? await mergeValues([own]), isDamaged }
}
