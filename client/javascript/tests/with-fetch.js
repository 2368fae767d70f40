// Loading this file with `node --import` makes the client use `fetch` and Web Crypto, as it does
// before Node.js 20.16.

delete process.getBuiltinModule
