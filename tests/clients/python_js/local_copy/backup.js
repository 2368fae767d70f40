// Backs up and restores a site's IndexedDB as JSON, independently of the databases' schemas.

export async function backUp() {
  const databases = []
  for (const { name, version } of await indexedDB.databases()) {
    const database = await resultOf(indexedDB.open(name))
    const names = [...database.objectStoreNames]
    const transaction = database.transaction(names)
    const stores = await Promise.all(names.map((name) => dump(transaction.objectStore(name))))
    databases.push({ name, version, stores })
    database.close()
  }
  return JSON.stringify(databases, encode)
}

export async function restore(backup) {
  for (const { name, version, stores } of JSON.parse(backup, decode)) {
    await resultOf(indexedDB.deleteDatabase(name))
    const request = indexedDB.open(name, version)
    request.onupgradeneeded = () => stores.forEach((store) => load(request.result, store))
    const database = await resultOf(request)
    database.close()
  }
}

async function dump(store) {
  const indexes = Array.from(store.indexNames, (name) => store.index(name))
    .map(({ name, keyPath, unique, multiEntry }) => [name, keyPath, { unique, multiEntry }])
  const [keys, values] = await Promise.all([store.getAllKeys(), store.getAll()].map(resultOf))
  return { name: store.name, keyPath: store.keyPath, indexes, keys, values }
}

function load(database, { name, keyPath, indexes, keys, values }) {
  const store = database.createObjectStore(name, { keyPath })
  for (const index of indexes) store.createIndex(...index)
  values.forEach((value, at) => store.put(value, keyPath ? undefined : keys[at]))
}

function encode(_, value) {
  if (value instanceof ArrayBuffer) value = new Uint8Array(value)
  const isCollection = [Map, Set, Uint8Array].includes(value?.constructor)
  return isCollection ? { collection: value.constructor.name, elements: [...value] } : value
}

function decode(_, value) {
  return value?.collection ? new globalThis[value.collection](value.elements) : value
}

function resultOf(request) {
  return new Promise((resolve, reject) => {
    request.onsuccess = () => resolve(request.result)
    request.onerror = () => reject(request.error)
  })
}
