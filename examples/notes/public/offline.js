// A service worker that caches the page's files, so that the page opens without waiting for the
// network, which may not respond for minutes. Each visit downloads the files for the next visit.
// Downloaded files replace the files in use only when a page opens, so that a page never mixes
// files of two releases.

/** How long a reload waits for the newest files before it uses the cached files. */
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

  // This fails if the device's storage is full. The page then opens with the files already in use.
  await useDownload().catch(console.warn)
  return kept(event.request)
}

async function kept(request) {
  return await caches.match(request, { cacheName: 'in use', ignoreSearch: true }) ?? fetch(request)
}

async function download() {
  const paths = ['/', '/libraries.js', ...await listFiles('/')]
  const downloaded = await caches.open('downloaded')
  // `addAll` is atomic: it stores all files or none.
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
