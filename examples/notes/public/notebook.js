// Shows one partition of a local copy as cards. Each item has a Yjs document with the texts `title`,
// `body` and `trash`. The text `trash` is non-empty while the note is in the trash, so that moving
// a note to the trash merges like any other edit.

import { Field } from './field.js'
import { DELETE, Y } from './libraries.js'
import { mergeValues, Unreadable } from './sandbox.js'

const HUES = [90, 150, 240, 20, 300]

/** Merges concurrent edits. A deleted note has no values, so an edit wins over a deletion. */
export async function mergeNotes(_base, local, remote) {
  const values = [...local.values, ...remote.values]
  return values.length > 0 ? (await mergeValues(values)).value : DELETE
}

export class Notebook {
  /** The error of the last failed attempt to read or write the notes on this device, if any. */
  error
  element = document.createElement('section')
  #copy
  #partitionKey
  #notes
  #cards = new Map()
  /** The notebooks that a note can move to, as pairs of a label and a partition key. */
  #targets = []
  /** The ids of the notes that are queued for `#reconcile`. */
  #scheduled = new Set()
  #lastTask = Promise.resolve()
  #onChange

  constructor(copy, partitionKey, mayWrite, onChange) {
    this.mayWrite = mayWrite
    this.#copy = copy
    this.#partitionKey = partitionKey
    this.#notes = copy.partition(partitionKey)
    this.#onChange = onChange
    this.element.classList.toggle('read-only', !mayWrite)

    copy.addEventListener('change', ({ keys }) => {
      for (const [changedKey, id] of keys) if (changedKey === partitionKey) this.#schedule(id)
    })
    this.#inTurn(async () => {
      for (const [id] of await this.#notes.entries({ reverse: true })) this.#schedule(id)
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

  setTargets(targets) {
    this.#targets = targets
    for (const card of this.#cards.values()) card.showTargets(targets)
  }

  /** Puts the caret into a note, once its card is drawn. */
  focus(id) {
    this.#inTurn(async () => {
      await this.#reconcile(id)
      this.#cards.get(id)?.element.querySelector('textarea').focus()
    })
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
    const item = await this.#notes.get(id)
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
      await this.#notes.set(card.spareId, merged.value)
    } else {
      // A change that has arrived since `item` was read goes to `merge`. `set` also sends a note that
      // was held back as `MaybeSent`, which is safe because Yjs never applies an edit twice.
      await this.#notes.set(id, merged.value, { basedOn: item })
      // Choose a new spare id. The user may edit the second note, so it must not be overwritten if
      // this note is damaged again.
      card.spareId = newId()
    }
    card.unsavedEdits -= edits
    this.error = undefined
  }

  async #delete(id) {
    await this.#notes.delete(id)
    this.error = undefined
    this.#removeCard(id)
  }

  async #move(id, partitionKey) {
    // Save the latest keystrokes first, so that they move too.
    await this.#reconcile(id)
    await this.#copy.move([this.#partitionKey, id], [partitionKey, id])
    this.error = undefined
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
    card.element.querySelector('.move').onchange = ({ target }) => {
      const partitionKey = target.value
      target.value = ''
      this.#inTurn(() => this.#move(id, partitionKey))
    }
    card.showTargets(this.#targets)
    this.#cards.set(id, card)

    let older = this.element.firstElementChild
    while (older && older.dataset.id > id) older = older.nextElementSibling
    this.element.insertBefore(card.element, older)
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

  showTargets(targets) {
    const select = this.element.querySelector('.move')
    select.replaceChildren(select.options[0], ...targets.map((target) => new Option(...target)))
    select.hidden = targets.length === 0
  }

  show({ value, update }, { isDamaged, isUnsent }) {
    this.element.classList.toggle('unsent', isUnsent)
    this.unsentBytes = isUnsent ? value.length : 0
    // Do not interrupt a composition. The note is redrawn when the composition ends.
    if (this.#fields.some((field) => field.isComposing)) return

    const selections = this.#fields.map((field) => field.selection)
    Y.applyUpdate(this.#doc, update)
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
