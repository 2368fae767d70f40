// After `node --import` of this file, the client uses `fetch` and Web Crypto, as before Node.js 20.16.

delete process.getBuiltinModule
