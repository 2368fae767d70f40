/**
 * Merges two edits of the text `base`, line by line. `null` is a note that does not exist.
 *
 * Nothing that was written is lost: where both sides changed the same lines, both versions stay, and an edit wins over a
 * deletion of the note.
 */
export function merge(base, mine, theirs) {
  if (mine === theirs || theirs === base) return mine
  if (mine === base) return theirs
  if (mine === null || theirs === null) return mine ?? theirs
  const [old, a, b] = [base?.split('\n') ?? [], mine.split('\n'), theirs.split('\n')]
  const [inA, inB] = [matches(old, a), matches(old, b)]
  const merged = []
  let [from, fromA, fromB] = [0, 0, 0]
  // The lines that both sides kept divide the texts into stretches.
  for (let line = 0; line <= old.length; line++) {
    const [toA, toB] = line < old.length ? [inA[line], inB[line]] : [a.length, b.length]
    if (toA === undefined || toB === undefined) continue
    // Each old line of a stretch was removed by at least one side, so only the new ones remain.
    const removed = old.slice(from, line)
    const added = b.slice(fromB, toB).filter((text) => !removed.includes(text))
    merged.push(...added, ...a.slice(fromA, toA).filter((text) => !removed.includes(text) && !added.includes(text)))
    merged.push(...old.slice(line, line + 1))
    ;[from, fromA, fromB] = [line + 1, toA + 1, toB + 1]
  }
  return merged.join('\n')
}

/** For each line of `old`, its place in `edited` if it is part of their longest common subsequence. */
function matches(old, edited) {
  const length = Array.from({ length: old.length + 1 }, () => new Uint32Array(edited.length + 1))
  for (let i = old.length - 1; i >= 0; i--) {
    for (let j = edited.length - 1; j >= 0; j--) {
      length[i][j] = old[i] === edited[j] ? length[i + 1][j + 1] + 1 : Math.max(length[i + 1][j], length[i][j + 1])
    }
  }
  const places = []
  for (let i = 0, j = 0; i < old.length && j < edited.length; ) {
    if (old[i] === edited[j]) places[i++] = j++
    else if (length[i + 1][j] >= length[i][j + 1]) i++
    else j++
  }
  return places
}
