// The screen for the recovery code, which opens the keys of a user's encrypted notebooks. The code
// stays in this browser, and is never sent to the server.

import { KeyRing } from './libraries.js'

/** @import { Bucket } from './libraries.js' */

/** @type {Record<string, string>} */
const EXPLANATIONS = {
  MistypedSecret: 'This code has a typing error. Check each character.',
  WrongSecret: 'This code does not belong to your notebooks.',
  NoKeyRing: 'You have no encrypted notebooks yet. Create a recovery code instead.',
  KeyRingExists: 'You already have a recovery code. Enter that code instead.',
}

const dialog = /** @type {HTMLDialogElement} */ (document.getElementById('recovery'))
const [enterForm, saveForm] = dialog.querySelectorAll('form')
const codeField = /** @type {HTMLInputElement} */ (enterForm.elements.namedItem('code'))
const codeOutput = /** @type {HTMLOutputElement} */ (saveForm.elements.namedItem('code'))
const problem = /** @type {HTMLElement} */ (dialog.querySelector('.problem'))

/** @param {string} user */
export function codeKeyOf(user) {
  return `recovery code of ${user}`
}

/**
 * Shows the code that this browser has. Otherwise asks the user to enter a code or to create one.
 * Returns when the screen is closed.
 *
 * @param {string} user
 * @param {Bucket} bucket
 * @param {string} prefix The prefix of the user's encrypted notebooks.
 */
export function showRecovery(user, bucket, prefix) {
  const stored = localStorage.getItem(codeKeyOf(user))
  showStep(stored)

  /** @param {() => Promise<KeyRing>} getRing */
  const submit = (getRing) => async (/** @type {Event} */ event) => {
    event.preventDefault()
    try {
      if (!stored) localStorage.setItem(codeKeyOf(user), (await getRing()).secret)
      dialog.close()
    } catch (error) {
      const { code = '', message } = /** @type {Error & { code?: string }} */ (error)
      if (code === 'KeyRingExists') showStep(null)
      problem.textContent = EXPLANATIONS[code] ?? message
    }
  }
  enterForm.onsubmit = submit(() => KeyRing.open(bucket, prefix, codeField.value))
  // The ring is created only after the user has saved its code, so that no failure loses the code.
  saveForm.onsubmit = submit(() => KeyRing.create(bucket, prefix, { secret: codeOutput.value }))

  dialog.showModal()
  return new Promise((resolve) => (dialog.onclose = resolve))
}

/** @param {string | null} code The code to show, or `null` to ask for a code. */
function showStep(code) {
  enterForm.reset()
  saveForm.reset()
  enterForm.hidden = code !== null
  saveForm.hidden = code === null
  codeOutput.value = code ?? ''
  problem.textContent = ''
}

dialog.querySelector('.create')?.addEventListener('click', () => showStep(KeyRing.newSecret()))
dialog.querySelector('.close')?.addEventListener('click', () => dialog.close())
