// A service worker that keeps the page's files. It answers without asking the network, which may be
// silent for minutes. A new release is fetched in the background, and used once all tabs of the old
// one are closed, so a page never mixes the two. files.js defines `RELEASE`.

addEventListener('install', (event) => event.waitUntil(keepRelease()))
addEventListener('activate', (event) => event.waitUntil(dropOlderReleases()))

addEventListener('fetch', (event) => {
  const { origin, pathname } = new URL(event.request.url)
  const isKept = origin === location.origin && RELEASE.paths.includes(pathname)
  if (isKept) event.respondWith(kept(pathname))
})

async function keepRelease() {
  const cache = await caches.open(RELEASE.version)
  await cache.addAll(RELEASE.paths)
}

async function dropOlderReleases() {
  // They are listed in the order of their creation, and a newer one may be on its way.
  for (const version of await caches.keys()) {
    if (version === RELEASE.version) return
    await caches.delete(version)
  }
}

async function kept(path) {
  return await caches.match(path, { cacheName: RELEASE.version }) ?? fetch(path)
}
