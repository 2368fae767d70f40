// Shows the notes of a `LocalCopy` as cards. The first line of a note is its title.

import { partitionOf } from './backend.js'
import { LocalCopy } from './client/local-copy.js'
import { merge } from './merge.js'

const HUES = [90, 150, 240, 20, 300]

export class Notebook {
  element = document.createElement('section')
  /** Why the device could not store the last edit, or read the notes. */
  error
  #cards = new Map()
  /** The cards with keystrokes that are not on the disk yet. */
  #unsaved = new Set()
  #lastTask = Promise.resolve()
  #onChange

  static async open(user, name, onChange) {
    const copy = await LocalCopy.open(partitionOf(...name.split('/')), {
      user,
      merge: (...sides) => merge(...sides.map(textOf)),
    })
    return new Notebook(copy, onChange)
  }

  constructor(copy, onChange) {
    this.copy = copy
    this.#onChange = onChange
    copy.addEventListener('change', ({ keys }) => this.#inTurn(() => this.#redraw(keys)))
    this.#inTurn(async () => {
      for (const [id, item] of await copy.entries()) this.#draw(id, item)
    })
  }

  get isSaving() {
    return this.#unsaved.size > 0
  }

  addNote() {
    // Ids sort by the time of their creation.
    const card = this.#addCard(`${Date.now()}-${crypto.randomUUID().slice(0, 8)}`)
    card.title.focus()
    this.#save(card)
  }

  /** Reads and edits take turns, so that an old read never undoes a keystroke. */
  #inTurn(task) {
    const done = this.#lastTask.then(task).catch((error) => (this.error = error))
    this.#lastTask = done
    done.then(this.#onChange)
  }

  #save(card) {
    this.#unsaved.add(card)
    this.#onChange()
    this.#inTurn(async () => {
      if (!this.#unsaved.has(card)) return
      const typed = card.text
      // The copy may hold another device's edit that the card does not show yet.
      await this.copy.update(card.id, (item) => merge(card.base, typed, textOf(item)) ?? typed)
      await this.#endDoubt(card.id)
      card.base = typed
      this.error = undefined

      if (card.text === typed) this.#unsaved.delete(card)
      await this.#redraw([card.id])
    })
  }

  /** The copy holds back a note that may have an edit twice. A user who types in it has seen it. */
  async #endDoubt(id) {
    const refusal = this.copy.status.refused.find(({ sortKey }) => sortKey === id)
    if (refusal?.error.code === 'MaybeSent') {
      await this.copy.set(id, textOf(await this.copy.get(id)))
    }
  }

  async #delete(card) {
    await this.copy.delete(card.id)
    this.error = undefined
    this.#unsaved.delete(card)
    await this.#redraw([card.id])
  }

  async #redraw(ids) {
    for (const item of await this.copy.getMany(ids)) this.#draw(item.sortKey, item)
  }

  #draw(id, item) {
    const card = this.#cards.get(id)
    if (this.#unsaved.has(card)) return
    if (item.exists) return (card ?? this.#addCard(id)).show(item)
    card?.element.remove()
    this.#cards.delete(id)
  }

  #addCard(id) {
    const card = new Card(id)
    card.element.oninput = () => this.#save(card)
    card.element.querySelector('button').onclick = () => this.#inTurn(() => this.#delete(card))
    this.#cards.set(id, card)

    let older = this.element.firstElementChild
    while (older && older.dataset.id > id) older = older.nextElementSibling
    this.element.insertBefore(card.element, older)
    return card
  }
}

class Card {
  element = document.getElementById('note').content.firstElementChild.cloneNode(true)
  title = this.element.querySelector('input')
  body = this.element.querySelector('textarea')
  /** The text before the keystrokes that are not saved yet. */
  base

  constructor(id) {
    this.id = id
    this.element.dataset.id = id
    const sum = [...id].reduce((sum, character) => sum + character.charCodeAt(0), 0)
    this.element.style.setProperty('--hue', HUES[sum % HUES.length])
  }

  get text() {
    return `${this.title.value}\n${this.body.value}`
  }

  show(item) {
    this.base = textOf(item)
    const [title, ...lines] = this.base.split('\n')
    replaceText(this.title, title)
    replaceText(this.body, lines.join('\n'))
    this.element.classList.toggle('unsent', item.isUnsent)
  }
}

/** A guest can store any bytes, and several values. `item.text()` would throw for those. */
function textOf({ exists, values }) {
  return exists ? values.map((value) => new TextDecoder().decode(value)).join('\n') : undefined
}

/** Replaces only the part that differs, so that the caret stays where the user is typing. */
function replaceText(field, text) {
  const old = field.value
  if (old === text) return

  const shorter = Math.min(old.length, text.length)
  let head = 0
  while (head < shorter && old[head] === text[head]) head++
  let tail = 0
  while (head + tail < shorter && old.at(-1 - tail) === text.at(-1 - tail)) tail++
  field.setRangeText(text.slice(head, text.length - tail), head, old.length - tail)
}
