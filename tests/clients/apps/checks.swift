// Tests the Swift layer against the node that the variables of `troupe dev` name. Checks.kt makes
// the same checks. The program ends while callbacks are running, which must not abort it.

import Foundation
import Synchronization
import Troupe

let patience = 120.0
let prefix = "swift/\(UUID())/"

struct Broken: Error {}

func bucket(endpoints: String? = nil, before: @escaping @Sendable () throws -> Void = {}) throws -> Bucket {
    let variables = ProcessInfo.processInfo.environment
    return try Bucket.named(variables["K2V_BUCKET"]!, endpoints: endpoints ?? variables["K2V_ENDPOINT"]!) {
        try before()
        return Credentials(accessKeyId: variables["AWS_ACCESS_KEY_ID"]!, secretAccessKey: variables["AWS_SECRET_ACCESS_KEY"]!)
    }
}

func file() -> URL { URL(fileURLWithPath: "\(UUID()).db") }

func same<Value: Equatable>(_ actual: Value, _ expected: Value, line: UInt = #line) {
    precondition(actual == expected, "\(actual) is not \(expected)", line: line)
}

@MainActor func failure(_ call: @MainActor () async throws -> Void) async -> (any Error)? {
    do { try await call() } catch { return error }
    return nil
}

@MainActor func codeOf(_ call: @MainActor () async throws -> Void) async -> String? {
    await (failure(call) as? CopyError)?.code
}

@MainActor func anErrorInACallbackNeverEndsTheSync() async throws {
    let key = "\(prefix)errors"
    let calls = Atomic(0)
    let flaky = try bucket { if calls.add(1, ordering: .relaxed).newValue == 1 { throw Broken() } }
    var copies: [LocalCopy] = []
    for number in 0..<2 {
        let copy = try await LocalCopy.open(
            flaky, scope: .partition(key: key), file: file(), background: false, merge: { _ in throw Broken() })
        try await copy.partition(key: key).set(sortKey: "both", text: "\(number)")
        copies.append(copy)
    }
    let changes = copies[1].changes
    for copy in copies { try await copy.sync(timeout: patience) }
    for await change in changes where change.failures.contains(where: { $0.contains("Broken") }) { break }

    let items = copies[1].partition(key: key)
    same(try await items.get(sortKey: "both").values.count, 2)
    same(await failure { try await items.update(sortKey: "both") { _ in throw Broken() } } is Broken, true)
    try await items.update(sortKey: "both") { Data("\($0.values.count)".utf8) }
    let form = try await items.replace(item: items.get(sortKey: "both"), value: Data("3".utf8))
    _ = try await items.replace(item: form, value: Data("4".utf8))
    for copy in copies.reversed() { try await copy.sync(timeout: patience) }
    same(try await copies[0].partition(key: key).get(sortKey: "both").text, "4")
}

@MainActor func anEncryptedCopyOfAPrefixIndexesMergesAndMoves() async throws {
    let user = "\(prefix)ann/"
    let secret = newRecoveryCode()
    try await KeyRing(bucket: bucket(), prefix: user, secret: secret).create()
    same(await codeOf { try await KeyRing(bucket: bucket(), prefix: user, secret: newRecoveryCode()).refresh() }, "WrongSecret")
    let byLength = Index(name: "byLength", version: 1) { key, value in [[.number(value: Double(value.count)), "\(key.sortKey)"]] }
    func open() async throws -> LocalCopy {
        try await LocalCopy.open(
            bucket(), scope: .prefix(prefix: user), file: file(), indexes: [byLength],
            encryption: KeyRing(bucket: bucket(), prefix: user, secret: secret), background: false, merge: mergeFields)
    }
    let phone = try await open()
    let laptop = try await open()

    try await phone.partition(key: "\(user)a").set(sortKey: "1", text: #"{"x":0,"y":0}"#)
    try await phone.partition(key: "\(user)a").set(sortKey: "2", text: "{}")
    for copy in [phone, laptop] { try await copy.sync(timeout: patience) }
    try await phone.partition(key: "\(user)a").set(sortKey: "1", text: #"{"x":1,"y":0}"#)
    try await laptop.partition(key: "\(user)a").set(sortKey: "1", text: #"{"x":0,"y":2}"#)
    let target = ItemKey(partitionKey: "\(user)b", sortKey: "2")
    try await laptop.moveItem(from: ItemKey(partitionKey: "\(user)a", sortKey: "2"), to: target)
    for copy in [phone, laptop, phone] { try await copy.sync(timeout: patience) }

    let first = try await phone.index(name: "byLength").entries(limit: 1)[0]
    same(first.key, [2, "2"])
    same(first.item.key, target)
    same(try await phone.index(name: "byLength").entries(after: first).map { try $0.item.text }, [#"{"x":1,"y":2}"#])
    try await phone.setInclude { $0.hasSuffix("b") }
    try await phone.sync(timeout: patience)
    same(try await phone.partitions(), ["\(user)b"])
}

@MainActor func aSyncCanTimeOutAndAReaderCanBeCancelled() async throws {
    let key = "\(prefix)offline"
    let copy = try await LocalCopy.open(bucket { throw Broken() }, scope: .partition(key: key), file: file())
    try await copy.partition(key: key).set(sortKey: "key", text: "value")
    same(await codeOf { try await copy.sync(timeout: 0.05) }, "Timeout")

    // A suspended copy has no changes that would end the reader's wait.
    await copy.suspend()
    let reader = Task { for await _ in copy.changes {} }
    try await Task.sleep(for: .milliseconds(100))
    reader.cancel()
    await reader.value

    same(await codeOf { try await copy.erase() }, "Unsent")
    try await copy.erase(discardUnsent: true)
    for await _ in copy.changes { preconditionFailure("an erased copy has no changes") }
}

@MainActor func changesArriveAfterResumeAndTheProgramEndsDuringCallbacks() async throws {
    let key = "\(prefix)live"
    let calls = Atomic(0)
    let busy = Index(name: "busy", version: 1) { _, _ in
        calls.add(1, ordering: .relaxed)
        return [[.null]]
    }
    let reader = try await LocalCopy.open(bucket(), scope: .partition(key: key), file: file(), indexes: [busy])
    let writer = try await LocalCopy.open(bucket(), scope: .partition(key: key), file: file(), indexes: [busy])
    await reader.suspend()
    try await writer.partition(key: key).set(sortKey: "key", text: "value")
    try await writer.sync(timeout: patience)
    same(try await reader.partition(key: key).get(sortKey: "key").text, nil)
    reader.resume()
    for await _ in reader.changes where try await reader.partition(key: key).get(sortKey: "key").text == "value" { break }

    try await writer.partition(key: key).setMany(edits: (0..<10_000).map { ItemEdit(sortKey: "\($0)", value: Data([1])) })
    while calls.load(ordering: .relaxed) < 100 { try await Task.sleep(for: .milliseconds(1)) }
    stillOpen = [reader, writer]
}

var stillOpen: [LocalCopy] = []

// The caller hides the system's certificates, as a phone does.
_ = try bucket(endpoints: "https://localhost")
try await anErrorInACallbackNeverEndsTheSync()
try await anEncryptedCopyOfAPrefixIndexesMergesAndMoves()
try await aSyncCanTimeOutAndAReaderCanBeCancelled()
try await changesArriveAfterResumeAndTheProgramEndsDuringCallbacks()
print("the Swift checks have passed")
