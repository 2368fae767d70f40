// Adds lambdas, a Flow and Kotlin's types to the code that UniFFI generates from
// client/bindings/uniffi, where the other methods are documented.

package troupe

import java.io.File
import kotlin.time.Duration
import kotlin.time.toJavaDuration
import kotlinx.coroutines.flow.Flow
import kotlinx.coroutines.flow.flow

/**
 * Returns a bucket without making a request. [endpoints] has one URL, or several with commas
 * between them.
 *
 * [credentials] is called before the first request, and again when its result has expired or is
 * rejected. It throws [CopyException.Denied] if the user is signed out. Anything else that it
 * throws counts as an outage.
 */
fun Bucket(
    name: String,
    endpoints: String,
    rootCertificatesPem: String? = null,
    credentials: suspend () -> Credentials,
): Bucket {
    val source = object : CredentialsSource {
        // The generated code catches only `Exception`, and would never answer after an `Error`.
        override suspend fun fetch() =
            try {
                credentials()
            } catch (error: Error) {
                throw RuntimeException(error)
            }
    }
    return Bucket.withSource(name, endpoints, rootCertificatesPem, source)
}

/**
 * Opens the local copy of [scope] in [file], or creates the file. The call makes no request.
 *
 * Give each user a separate file, in `Context.noBackupFilesDir`. If the file can reach another
 * device nevertheless, pass a [deviceId] that does not travel with the file.
 *
 * [merge] returns the new value of an item that has changed on both sides, or null to delete the
 * item. If it is missing or throws, both values stay as siblings. [include] chooses the partitions
 * that the device holds. These functions run on the library's threads. Without [background], the
 * local copy syncs only during [sync].
 */
suspend fun LocalCopy.Companion.open(
    bucket: Bucket,
    scope: CopyScope,
    file: File,
    indexes: List<Index> = emptyList(),
    encryption: KeyRing? = null,
    newestFirst: Boolean = false,
    background: Boolean = true,
    deviceId: String? = null,
    include: ((partitionKey: String) -> Boolean)? = null,
    merge: ((MergeConflict) -> ByteArray?)? = null,
): LocalCopy {
    val merger = merge?.let {
        object : Merger {
            override fun merge(conflict: MergeConflict) = it(conflict)
        }
    }
    val filter = filterOf(include)
    val options = CopyOptions(merger, filter, indexes, encryption, newestFirst, background, deviceId)
    return openWith(bucket, scope, file.path, options)
}

/**
 * The changes of items and of the status, until the local copy is shut down. The first change comes
 * at once, so a query that runs for each change keeps a screen up to date. Changes are combined
 * while the collector is busy.
 */
val LocalCopy.changes: Flow<CopyChange>
    get() = flow {
        subscribe().use { subscription ->
            while (true) emit(subscription.next() ?: break)
        }
    }

/** Syncs all edits and changes, or throws with the code `Timeout` after [timeout]. */
suspend fun LocalCopy.sync(timeout: Duration) =
    sync(timeout.coerceAtLeast(Duration.ZERO).toJavaDuration())

/** Changes which partitions the device holds, where null means all. No unsent edit is lost. */
suspend fun LocalCopy.setInclude(include: ((partitionKey: String) -> Boolean)?) =
    setFilter(filterOf(include))

/** Sets an item to [text] in UTF-8. */
suspend fun LocalPartition.set(sortKey: String, text: String) =
    set(sortKey, text.encodeToByteArray())

/**
 * Atomically replaces an item with the result of [change], or deletes the item if the result is
 * null. [change] runs once, and must not use the local copy. If it throws, nothing changes.
 */
suspend fun LocalPartition.update(sortKey: String, change: (LocalItem) -> ByteArray?) {
    var failure: Throwable? = null
    val updater = object : Updater {
        override fun change(item: LocalItem): ByteArray? =
            runCatching { change.invoke(item) }.onFailure { failure = it }.getOrThrow()
    }
    try {
        updateWith(sortKey, updater)
    } catch (error: CopyException) {
        throw failure ?: error
    }
}

/** The item's only value, or null if the item does not exist. Throws if it has several values. */
val LocalItem.value: ByteArray?
    get() {
        if (values.size > 1) throw CopyException.Conflict("", "the item has several values")
        return values.firstOrNull()
    }

/** The item's only [value] as text. */
val LocalItem.text: String?
    get() = value?.decodeToString()

/** Returns an index in which each value has the given [keys]. Raise [version] if they change. */
fun Index(name: String, version: Int, keys: (ItemKey, ByteArray) -> List<List<KeyPart>>): Index {
    val indexer = object : Indexer {
        override fun keys(key: ItemKey, value: ByteArray) = keys.invoke(key, value)
    }
    return Index(name, version.toUInt(), indexer)
}

/** Returns an index key. Each part is null, a boolean, a number or a string. */
fun indexKey(vararg parts: Any?): List<KeyPart> = parts.map { part ->
    when (part) {
        null -> KeyPart.Null
        is Boolean -> KeyPart.Bool(part)
        is Number -> KeyPart.Number(part.toDouble())
        is String -> KeyPart.Text(part)
        else -> throw IllegalArgumentException("an index key cannot contain a ${part::class}")
    }
}

/** The server's or the local copy's error code, such as `Unsent`, or an empty string. */
val CopyException.code: String
    get() = when (this) {
        is CopyException.InvalidRequest -> code
        is CopyException.Denied -> code
        is CopyException.Unavailable -> code
        is CopyException.Conflict -> code
        is CopyException.Other -> code
    }

private fun filterOf(include: ((String) -> Boolean)?): PartitionFilter? = include?.let {
    object : PartitionFilter {
        override fun includes(partitionKey: String) = it(partitionKey)
    }
}
