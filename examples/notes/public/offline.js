// A service worker that keeps the page's files. It opens the page without waiting for the network,
// which may be silent for minutes. Each visit downloads the files for the next one. They are put to
// use only when a page opens, so that it does not load parts of two releases.

/** A reload asks for the newest files, so it waits this long for them. */
const RELOAD_WAIT_MS = 3_000

addEventListener('install', (event) => event.waitUntil(download().then(() => skipWaiting())))

addEventListener('fetch', (event) => {
  const { request } = event
  const { origin, pathname } = new URL(request.url)
  if (origin !== location.origin || /^\/(api|notes)(\/|$)/.test(pathname)) return
  event.respondWith(request.mode === 'navigate' ? openPage(event) : kept(request))
})

async function openPage(event) {
  const downloading = download().catch(console.warn)
  event.waitUntil(downloading)
  if (['no-cache', 'reload'].includes(event.request.cache)) {
    await Promise.race([downloading, new Promise((resolve) => setTimeout(resolve, RELOAD_WAIT_MS))])
  }

  // On a full device, the page opens with the files that it has.
  await useDownload().catch(console.warn)
  return kept(event.request)
}

async function kept(request) {
  return await caches.match(request, { cacheName: 'in use', ignoreSearch: true }) ?? fetch(request)
}

async function download() {
  const paths = ['/', '/libraries.js', ...await listFiles('/')]
  const downloaded = await caches.open('downloaded')
  // This stores all files or none.
  await downloaded.addAll(paths)
  await keepOnly(downloaded, paths.map((path) => new URL(path, location).href))
}

async function useDownload() {
  const downloaded = await caches.open('downloaded')
  const inUse = await caches.open('in use')
  const files = await downloaded.matchAll()
  await Promise.all(files.map((file) => inUse.put(file.url, file)))
  await keepOnly(inUse, files.map((file) => file.url))
}

async function keepOnly(cache, urls) {
  for (const { url } of await cache.keys()) if (!urls.includes(url)) await cache.delete(url)
}

async function listFiles(folder) {
  const request = { headers: { accept: 'application/json' }, cache: 'no-store' }
  const response = await fetch(`/listing${folder}`, request)
  const paths = []
  for (const { name } of await response.json() ?? []) {
    const path = folder + name.replace(/[%#?]/g, encodeURIComponent)
    paths.push(...(name.endsWith('/') ? await listFiles(path) : [path]))
  }
  return paths
}
