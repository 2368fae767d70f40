// Adds closures, an AsyncSequence and Swift's types to the code that UniFFI generates from
// client/bindings/uniffi, where the other methods are documented.

import Foundation

public typealias Merge = @Sendable (MergeConflict) throws -> Data?
public typealias Include = @Sendable (_ partitionKey: String) throws -> Bool

extension Bucket {
    /// Returns a bucket without making a request. `endpoints` has one URL, or several with commas
    /// between them.
    ///
    /// `credentials` is called before the first request, and again when its result has expired or
    /// is rejected. It throws `CopyError.Denied` if the user is signed out. Anything else that it
    /// throws counts as an outage.
    public static func named(
        _ name: String,
        endpoints: String,
        rootCertificatesPem: String? = nil,
        credentials: @escaping @Sendable () async throws -> Credentials
    ) throws -> Bucket {
        try withSource(
            name: name, endpoints: endpoints, rootCertificatesPem: rootCertificatesPem,
            source: FetchClosure(credentials))
    }
}

extension LocalCopy {
    /// Opens the local copy of `scope` in `file`, or creates the file. The call makes no request.
    ///
    /// Give each user a separate file. The file is excluded from backups. If it can reach another
    /// device nevertheless, pass a `deviceId` that does not travel with the file.
    ///
    /// `merge` returns the new value of an item that has changed on both sides, or nil to delete
    /// the item. If it is missing or throws, both values stay as siblings. `include` chooses the
    /// partitions that the device holds. These functions run on the library's threads. Without
    /// `background`, the local copy syncs only during `sync`.
    public static func open(
        _ bucket: Bucket,
        scope: CopyScope,
        file: URL,
        indexes: [Index] = [],
        encryption: KeyRing? = nil,
        newestFirst: Bool = false,
        background: Bool = true,
        deviceId: String? = nil,
        merge: Merge? = nil,
        include: Include? = nil
    ) async throws -> LocalCopy {
        let options = CopyOptions(
            merge: merge.map(MergeClosure.init), include: include.map(IncludeClosure.init),
            indexes: indexes, encryption: encryption, newestFirst: newestFirst,
            background: background, deviceId: deviceId)
        let copy = try await openWith(bucket: bucket, scope: scope, path: file.path, options: options)
        #if canImport(Darwin)
        try (file as NSURL).setResourceValue(true, forKey: .isExcludedFromBackupKey)
        #endif
        return copy
    }

    /// The changes of items and of the status, until the task is cancelled or the local copy is
    /// shut down. The first change comes at once, so a query that runs for each change keeps a
    /// screen up to date. Changes are combined while the reader is busy.
    public var changes: AsyncStream<CopyChange> {
        let subscription = subscribe()
        return AsyncStream(unfolding: { await subscription.next() }, onCancel: { subscription.cancel() })
    }

    /// Changes which partitions the device holds, where nil means all. No unsent edit is lost.
    public func setInclude(_ include: Include?) async throws {
        try await setFilter(filter: include.map(IncludeClosure.init))
    }
}

extension LocalPartition {
    /// Sets an item to `text` in UTF-8.
    public func set(sortKey: String, text: String) async throws {
        try await set(sortKey: sortKey, value: Data(text.utf8))
    }

    /// Atomically replaces an item with the result of `change`, or deletes the item if the result
    /// is nil. `change` runs once, and must not use the local copy. If it throws, nothing changes.
    public func update(sortKey: String, change: @escaping @Sendable (LocalItem) throws -> Data?) async throws {
        let updater = UpdateClosure(change)
        do {
            try await updateWith(sortKey: sortKey, updater: updater)
        } catch {
            throw updater.failure ?? error
        }
    }
}

extension LocalItem {
    /// The item's only value, or nil if the item does not exist. Throws if it has several values.
    public var value: Data? {
        get throws {
            if values.count > 1 { throw CopyError.Conflict(code: "", reason: "the item has several values") }
            return values.first
        }
    }

    /// The item's only value as text.
    public var text: String? {
        get throws { try value.map { String(decoding: $0, as: UTF8.self) } }
    }
}

extension Index {
    /// Creates an index in which each value has the given `keys`. Raise `version` if they change.
    public init(name: String, version: UInt32, keys: @escaping @Sendable (ItemKey, Data) throws -> [[KeyPart]]) {
        self.init(name: name, version: version, indexer: KeysClosure(keys))
    }
}

extension KeyPart: ExpressibleByBooleanLiteral, ExpressibleByIntegerLiteral, ExpressibleByFloatLiteral,
    ExpressibleByStringInterpolation
{
    public init(booleanLiteral value: Bool) { self = .bool(value: value) }
    public init(integerLiteral value: Int) { self = .number(value: Double(value)) }
    public init(floatLiteral value: Double) { self = .number(value: value) }
    public init(stringLiteral value: String) { self = .text(value: value) }
}

extension CopyError {
    /// The server's or the local copy's error code, such as `Unsent`, or an empty string.
    public var code: String {
        switch self {
        case .InvalidRequest(let code, _), .Denied(let code, _), .Unavailable(let code, _),
            .Conflict(let code, _), .Other(let code, _):
            code
        }
    }
}

private final class FetchClosure: CredentialsSource {
    let body: @Sendable () async throws -> Credentials
    init(_ body: @escaping @Sendable () async throws -> Credentials) { self.body = body }
    func fetch() async throws -> Credentials { try await body() }
}

private final class MergeClosure: Merger {
    let body: Merge
    init(_ body: @escaping Merge) { self.body = body }
    func merge(conflict: MergeConflict) throws -> Data? { try body(conflict) }
}

private final class IncludeClosure: PartitionFilter {
    let body: Include
    init(_ body: @escaping Include) { self.body = body }
    func includes(partitionKey: String) throws -> Bool { try body(partitionKey) }
}

private final class KeysClosure: Indexer {
    let body: @Sendable (ItemKey, Data) throws -> [[KeyPart]]
    init(_ body: @escaping @Sendable (ItemKey, Data) throws -> [[KeyPart]]) { self.body = body }
    func keys(key: ItemKey, value: Data) throws -> [[KeyPart]] { try body(key, value) }
}

// `failure` needs no lock, because it is read only after the single call of `change` has returned.
private final class UpdateClosure: Updater, @unchecked Sendable {
    let body: @Sendable (LocalItem) throws -> Data?
    var failure: (any Error)?
    init(_ body: @escaping @Sendable (LocalItem) throws -> Data?) { self.body = body }

    func change(item: LocalItem) throws -> Data? {
        do {
            return try body(item)
        } catch {
            failure = error
            throw error
        }
    }
}
