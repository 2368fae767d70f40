// The event loop of all tabs, on a virtual clock. A task and all its promise callbacks run before
// the next task starts, so the globals of browser.js can tell which tab is calling them.

const TASKS_AT_ONE_INSTANT_MAX = 100_000
/** The two processes count in seconds and milliseconds, which round differently. */
const ROUNDING_MS = 1e-4

export const loop = { now: 0, tab: undefined, tasks: new Set() }

/** A frozen tab's tasks wait, and a killed one's never run. Returns what `cancel` takes. */
export function schedule(tab, work, delayMs = 0) {
  const task = { tab, work, at: loop.now + Math.max(delayMs, 0) }
  if (!tab.isKilled) loop.tasks.add(task)
  return task
}

export function cancel(task) {
  loop.tasks.delete(task)
}

/** Returns when the next task is due, if there is one. */
export async function runDueTasks() {
  for (let count = 0; count < TASKS_AT_ONE_INSTANT_MAX; count++) {
    const task = earliest()
    if (!task || task.at > loop.now + ROUNDING_MS) return task?.at

    cancel(task)
    loop.tab = task.tab
    task.tab.tasksLeft--
    task.work()
    await new Promise(setImmediate)
  }
  throw new Error('a tab spins')
}

function earliest() {
  let first
  for (const task of loop.tasks) {
    if (task.tab.isKilled) cancel(task)
    else if (task.tab.tasksLeft > 0 && !(first?.at <= task.at)) first = task
  }
  return first
}
