// Shows the notes of a `LocalCopy` as cards. Each item is a Yjs document with a title and a body.
// A third text is not empty while the note is in the trash, so that this merges like any edit.

import { partitionOf } from './backend.js'
import { Field } from './field.js'
import { LocalCopy, Y } from './libraries.js'
import { mergeValues, Unreadable } from './sandbox.js'

const HUES = [90, 150, 240, 20, 300]

export class Notebook {
  /** Why the device could not store the last edit, or read the notes. */
  error
  /** Whether the copy has caught up with the store at least once since the page opened. */
  hasBeenLive = false
  #element
  #cards = new Map()
  /** The ids of the notes that wait for `#reconcile`. */
  #scheduled = new Set()
  #lastTask = Promise.resolve()
  #onChange

  static async open(user, name, mayWrite, onChange) {
    // A deleted note has no values, so an edit wins over a deletion.
    const merge = (_base, local, remote) => mergeValues([...local.values, ...remote.values])
    // A copy stores what it has merged, which a reader may not.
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

  /** Returns the element with the cards. They are drawn only from the first call on. */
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

  /** Tasks run one at a time, so that an old read never brings back a deleted card. */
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

  /** Gives the card what only its item has, and the item what only its card has. */
  async #reconcile(id, { discardUnreadable = false } = {}) {
    const item = await this.copy.get(id)
    if (!item.exists && !this.#cards.get(id)?.unsavedEdits) return this.#removeCard(id)

    const card = this.#cards.get(id) ?? this.#addCard(id)
    const edits = card.unsavedEdits
    const { merged, isDamaged } = await mergeReadable(card.value, item.values)
    card.show(merged, { isDamaged, isUnsent: item.isUnsent })

    // A faster device may be able to read the rest, so only the user discards it.
    if (edits === 0 && !(isDamaged && discardUnreadable)) return
    if (isDamaged && !discardUnreadable) {
      // What was typed before the damage showed must reach the disk, so it becomes a second note.
      await this.copy.set(card.spareId, merged)
    } else if (!(await this.#replace(item, merged))) {
      return this.#schedule(id)
    } else {
      // The user may edit the second note, so a later damage must not overwrite it.
      card.spareId = newId()
    }
    card.unsavedEdits -= edits
    this.error = undefined
  }

  /** Returns false, and writes nothing, if another tab or device has changed the item meanwhile. */
  async #replace({ sortKey, values }, value) {
    const changed = new Error('The item has changed.')
    try {
      await this.copy.update(sortKey, (item) => {
        if (indexedDB.cmp(item.values, values) !== 0) throw changed
        return value
      })
    } catch (error) {
      if (error === changed) return false
      throw error
    }

    // The copy holds back an edit that it may have sent before. Yjs applies none twice.
    const refusal = this.copy.status.refused.find((refusal) => refusal.sortKey === sortKey)
    if (refusal?.error.code === 'MaybeSent') await this.copy.set(sortKey, value)
    return true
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
  /** The number of edits that are not on the disk yet. */
  unsavedEdits = 0
  /** The size of its value while the store has yet to confirm an edit, and otherwise 0. */
  unsentBytes = 0
  /** Where its edits go while its own item is damaged. */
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
    // The end of the composition shows the note again.
    if (this.#fields.some((field) => field.isComposing)) return

    const selections = this.#fields.map((field) => field.selection)
    Y.applyUpdate(this.#doc, value)
    this.#fields.forEach((field, at) => field.redraw(selections[at]))

    // Only now is it known whether the card belongs into the trash.
    this.element.hidden = false
    this.element.classList.toggle('trashed', this.isTrashed)
    this.element.classList.toggle('damaged', isDamaged)
    const isReadOnly = isDamaged || this.isTrashed || !this.#mayWrite
    for (const field of this.#fields) field.element.readOnly = isReadOnly
  }
}

/** Ids sort by the time of their creation. */
function newId() {
  return `${Date.now()}-${crypto.randomUUID().slice(0, 8)}`
}

/** Takes the stored values one by one, so that an unreadable one does not hide its siblings. */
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
