// A service worker that keeps the page's files, so that it opens without a connection.
const FILES = ['/', '/style.css', '/page.js', '/session.js', '/merge.js', '/troupe-k2v.js', '/local-copy.js']

addEventListener('install', (event) => event.waitUntil(caches.open('notes').then((cache) => cache.addAll(FILES))))

addEventListener('fetch', (event) => {
  const { origin, pathname } = new URL(event.request.url)
  if (origin === location.origin && FILES.includes(pathname)) event.respondWith(newest(pathname))
})

async function newest(path) {
  const cache = await caches.open('notes')
  const response = await fetch(path).catch(() => undefined)
  if (!response?.ok) return cache.match(path)
  await cache.put(path, response.clone())
  return response
}
