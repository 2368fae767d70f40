// @ts-self-types="./encryption.d.ts"
// End-to-end encryption. encryption.d.ts documents the exports, and client/encryption.md explains
// the design, which the Rust library also follows. The modules in src/encryption/ are:
//
//   primitives   AES-GCM and HMAC, from `node:crypto` or Web Crypto
//   cipher       the format of a value
//   secret       recovery codes and invitations
//   contents     what a key ring contains
//   keys         the keys that a device knows
//   update       reading and changing the ring on the server
//   key-ring     the public class

export { KeyRing } from './src/encryption/key-ring.js'
