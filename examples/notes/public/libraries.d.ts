// The client's types, for editors and type checkers. The build creates /libraries.js itself.

export * from '../../../client/javascript/troupe-k2v.js'
export * from '../../../client/javascript/local-copy.js'
export * from '../../../client/javascript/encryption.js'
