// The packages that the page uses. `npm run build` bundles them, and Caddy serves the result as
// /libraries.js. The page's own files need no build.

export * from 'troupe-k2v'
export * from 'troupe-k2v/encryption'
export * from 'troupe-k2v/local-copy'
export * as Y from 'yjs'
