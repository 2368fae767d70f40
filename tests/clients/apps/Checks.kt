// Tests the Kotlin layer against the node that the variables of `troupe dev` name. checks.swift
// makes the same checks. The program ends while callbacks are running, which must not abort it.

import java.io.File
import java.util.UUID
import java.util.concurrent.atomic.AtomicInteger
import kotlin.time.Duration
import kotlin.time.Duration.Companion.milliseconds
import kotlin.time.Duration.Companion.minutes
import kotlinx.coroutines.*
import kotlinx.coroutines.flow.*
import troupe.*

val patience = 2.minutes
val prefix = "kotlin/${UUID.randomUUID()}/"

fun bucket(endpoints: String = System.getenv("K2V_ENDPOINT"), before: () -> Unit = {}) =
    Bucket(System.getenv("K2V_BUCKET"), endpoints) {
        before()
        Credentials(System.getenv("AWS_ACCESS_KEY_ID"), System.getenv("AWS_SECRET_ACCESS_KEY"))
    }

fun file() = File("${UUID.randomUUID()}.db")

fun same(actual: Any?, expected: Any?) = check(actual == expected) { "$actual is not $expected" }

suspend fun failure(call: suspend () -> Any) = runCatching { call() }.exceptionOrNull()

suspend fun codeOf(call: suspend () -> Any) = (failure(call) as CopyException).code

suspend fun anErrorInACallbackNeverEndsTheSync() = coroutineScope {
    val key = "${prefix}errors"
    val calls = AtomicInteger()
    val flaky = bucket {
        when (calls.incrementAndGet()) {
            1 -> throw IllegalStateException("the backend is down")
            2 -> throw StackOverflowError()
        }
    }
    val copies = List(2) {
        LocalCopy.open(flaky, CopyScope.Partition(key), file(), background = false) {
            throw AssertionError("no merge")
        }
    }
    val reported = async(start = CoroutineStart.UNDISPATCHED) {
        copies[1].changes.first { it.failures.isNotEmpty() }
    }
    copies.forEachIndexed { number, copy -> copy.partition(key).set("both", "$number") }
    copies.forEach { it.sync(patience) }
    check("no merge" in reported.await().failures[0])

    val items = copies[1].partition(key)
    same(items.get("both").values.size, 2)
    check(failure { items.get("both").value!! } is CopyException.Conflict)
    check(failure { items.update("both") { throw ArithmeticException() } } is ArithmeticException)
    items.update("both") { "${it.values.size}".encodeToByteArray() }
    val form = items.replace(items.get("both"), "3".encodeToByteArray())
    items.replace(form, "4".encodeToByteArray())
    val misplaced = listOf(ItemEdit("other", null, basedOn = form))
    check(failure { items.setMany(misplaced) } is CopyException.InvalidRequest)
    copies.reversed().forEach { it.sync(patience) }
    same(copies[0].partition(key).get("both").text, "4")
}

suspend fun anEncryptedCopyOfAPrefixIndexesMergesAndMoves() {
    val user = "${prefix}ann/"
    val secret = newRecoveryCode()
    KeyRing(bucket(), user, secret).create()
    same(codeOf { KeyRing(bucket(), user, newRecoveryCode()).refresh() }, "WrongSecret")
    val byLength = Index("byLength", 1) { key, value -> listOf(indexKey(value.size, key.sortKey)) }
    val (phone, laptop) = List(2) {
        val ring = KeyRing(bucket(), user, secret)
        val scope = CopyScope.Prefix(user)
        LocalCopy.open(bucket(), scope, file(), listOf(byLength), ring, background = false, merge = ::mergeFields)
    }

    phone.partition("${user}a").set("1", """{"x":0,"y":0}""")
    phone.partition("${user}a").set("2", "{}")
    listOf(phone, laptop).forEach { it.sync(patience) }
    phone.partition("${user}a").set("1", """{"x":1,"y":0}""")
    laptop.partition("${user}a").set("1", """{"x":0,"y":2}""")
    laptop.moveItem(ItemKey("${user}a", "2"), ItemKey("${user}b", "2"))
    listOf(phone, laptop, phone).forEach { it.sync(patience) }

    val first = phone.index("byLength").entries(limit = 1u).single()
    same(first.key to first.item.key, indexKey(2, "2") to ItemKey("${user}b", "2"))
    same(phone.index("byLength").entries(after = first).single().item.text, """{"x":1,"y":2}""")
    phone.setInclude { it.endsWith("b") }
    phone.sync(patience)
    same(phone.partitions(), listOf("${user}b"))
    same(phone.index("byLength").count(), 1uL)
}

suspend fun aSyncCanTimeOutBeCancelledAndBeDenied() {
    val scope = CopyScope.Partition("${prefix}offline")
    val copy = LocalCopy.open(bucket { error("offline") }, scope, file())
    copy.partition(scope.key).set("key", "value")
    same(codeOf { copy.sync(50.milliseconds) }, "Timeout")
    same(withTimeoutOrNull(50) { copy.sync(Duration.INFINITE) }, null)
    same(codeOf { copy.erase() }, "Unsent")
    copy.erase(discardUnsent = true)
    same(copy.changes.toList(), emptyList<CopyChange>())

    val signedOut = bucket { throw CopyException.Denied("", "signed out") }
    check(failure { LocalCopy.open(signedOut, scope, file()).sync(patience) } is CopyException.Denied)
}

suspend fun changesArriveAfterResumeAndTheProgramEndsDuringCallbacks() {
    val scope = CopyScope.Partition("${prefix}live")
    val calls = AtomicInteger()
    val busy = Index("busy", 1) { _, _ -> listOf(indexKey(calls.incrementAndGet())) }
    val (reader, writer) = List(2) { LocalCopy.open(bucket(), scope, file(), listOf(busy)) }
    reader.suspend()
    writer.partition(scope.key).set("key", "value")
    writer.sync(patience)
    same(reader.partition(scope.key).get("key").text, null)
    reader.resume()
    reader.changes.first { reader.partition(scope.key).get("key").text == "value" }

    writer.partition(scope.key).setMany(List(10_000) { ItemEdit("$it", byteArrayOf(1)) })
    while (calls.get() < 100) delay(1)
}

fun main() = runBlocking {
    withTimeout(patience * 5) {
        // The caller hides the system's certificates, as a phone does.
        bucket("https://localhost")
        anErrorInACallbackNeverEndsTheSync()
        anEncryptedCopyOfAPrefixIndexesMergesAndMoves()
        aSyncCanTimeOutBeCancelledAndBeDenied()
        changesArriveAfterResumeAndTheProgramEndsDuringCallbacks()
    }
    println("the Kotlin checks have passed")
}
