/**
 * Merges two edits of the text `base`, line by line. `undefined` is a note that does not exist.
 *
 * Every line that a side added is in the result, and so is every line that both kept, wherever they
 * moved it. So where both changed a line, both versions stay. An edit wins over a deletion of the
 * note.
 */
export function merge(base, mine, theirs) {
  if (theirs === base) return mine
  if (mine === base) return theirs
  if (mine === undefined || theirs === undefined) return mine ?? theirs

  const old = base?.split('\n') ?? []
  const [a, b] = markNewLines(old, [mine.split('\n'), theirs.split('\n')])
  const [oldInA, oldInB] = [a, b].map((side) =>
    align(old, side).filter(([, j]) => j >= 0).map(([i]) => i >= 0)
  )
  // A line in a place where only one side has it is either new there, or the other side has removed
  // or moved it.
  const lines = align(a, b).map(([i, j]) => ({
    text: a[i] ?? b[j],
    rank: i >= 0 && j >= 0 ? 0 : oldInA[i] || oldInB[j] ? 2 : 1,
  }))

  const wanted = new Map()
  for (const text of [...a, ...b]) {
    wanted.set(text, mergeCounts(count(old, text), count(a, text), count(b, text)))
  }
  for (const line of lines.toSorted((x, y) => x.rank - y.rank)) {
    line.stays = wanted.get(line.text) > 0
    wanted.set(line.text, wanted.get(line.text) - 1)
  }
  return lines.flatMap(({ text, stays }) => (stays ? [text.split('\n')[0]] : [])).join('\n')
}

/**
 * Appends to each new line a line break and the nearest line above it that both sides kept. Equal
 * lines that were added in different places then differ.
 */
function markNewLines(old, sides) {
  return sides.map((side) => {
    let above = ''
    return side.map((line) => {
      if (!old.includes(line)) return `${line}\n${above}`
      if (sides.every((lines) => lines.includes(line))) above = line
      return line
    })
  })
}

function count(lines, text) {
  return lines.filter((line) => line === text).length
}

/** If both sides have added a line, or both have removed it, that counts once. */
function mergeCounts(old, a, b) {
  if (a > old && b > old) return Math.max(a, b)
  return a < old && b < old ? Math.min(a, b) : a + b - old
}

/**
 * Pairs the places of the lines in the longest common subsequence. Each other line is paired with
 * -1.
 */
function align(a, b) {
  const length = Array.from({ length: a.length + 1 }, () => new Uint32Array(b.length + 1))
  for (let i = a.length - 1; i >= 0; i--) {
    for (let j = b.length - 1; j >= 0; j--) {
      length[i][j] = a[i] === b[j]
        ? length[i + 1][j + 1] + 1
        : Math.max(length[i + 1][j], length[i][j + 1])
    }
  }
  const pairs = []
  for (let i = 0, j = 0; i < a.length || j < b.length;) {
    if (a[i] === b[j]) pairs.push([i++, j++])
    else if (j < b.length && (i === a.length || length[i][j + 1] >= length[i + 1][j])) {
      pairs.push([-1, j++])
    } else pairs.push([i++, -1])
  }
  return pairs
}
