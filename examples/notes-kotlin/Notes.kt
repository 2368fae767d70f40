// A command-line client for a notebook of examples/notes. It works offline.
// docs/how-to/apps.md shows how to build and run it.

import com.google.gson.Gson
import java.io.File
import java.net.URI
import java.net.http.HttpClient
import java.net.http.HttpRequest
import java.net.http.HttpResponse
import java.security.KeyStore
import java.security.cert.CertificateFactory
import java.util.Base64
import java.util.UUID
import javax.net.ssl.SSLContext
import javax.net.ssl.TrustManagerFactory
import kotlin.system.exitProcess
import kotlin.time.Duration.Companion.seconds
import kotlinx.coroutines.flow.filter
import kotlinx.coroutines.future.await
import kotlinx.coroutines.runBlocking
import troupe.*

const val USAGE = "usage: notes SITE USER OWNER/TITLE (list | watch | add TITLE BODY | delete ID)"

/** The browser also stores a Yjs document in each note, which this program leaves alone. */
data class Note(val title: String = "", val body: String = "", val trashed: Boolean = false)

val json = Gson()

/** The certificate of a private authority, such as that of Caddy on localhost. */
val authority = System.getenv("NOTES_CA")?.let { File(it).readText() }

fun main(arguments: Array<String>) = runBlocking {
    if (arguments.size < 4 || '/' !in arguments[2]) usage()
    val (site, user, notebook, command) = arguments
    val operands = arguments.drop(4)

    val bucket = Bucket("notes", site, authority) { fetchCredentials(site, user, notebook) }
    val key = "notebooks/$notebook/notes"
    val file = File("$user-${notebook.replace('/', '-')}.db")
    val copy = LocalCopy.open(bucket, CopyScope.Partition(key), file)
    val notes = copy.partition(key)

    when (command to operands.size) {
        "list" to 0 -> {}
        "watch" to 0 -> copy.changes.filter { it.keys?.isEmpty() != true }.collect { show(notes) }
        "add" to 2 -> {
            val id = "${System.currentTimeMillis()}-${UUID.randomUUID().toString().take(8)}"
            notes.set(id, json.toJson(Note(operands[0], operands[1])))
        }
        "delete" to 1 -> notes.delete(operands[0])
        else -> usage()
    }

    try {
        copy.sync(30.seconds)
    } catch (error: CopyException) {
        val status = copy.status()
        System.err.println("${status.unsent} edits are not sent: ${status.error?.message ?: error.code}")
    }
    show(notes)
    copy.shutdown()
}

/** Prints the notes, newest first. A note with a conflict has one line for each value. */
suspend fun show(notes: LocalPartition) {
    for (item in notes.entries(reverse = true)) {
        for (value in item.values) {
            val note = runCatching { json.fromJson(value.decodeToString(), Note::class.java) }
                .getOrNull() ?: Note("(open this note in a browser)")
            if (!note.trashed) println("${item.key.sortKey}  ${note.title}: ${note.body}")
        }
    }
    println()
}

/** Asks the application's backend for temporary credentials, as the page does. */
suspend fun fetchCredentials(site: String, user: String, notebook: String): Credentials {
    val (owner, title) = notebook.split('/')
    val login = "$user:${System.getenv("NOTES_PASSWORD")}".encodeToByteArray()
    val request = HttpRequest.newBuilder(URI("$site/api/credentials"))
        .header("Authorization", "Basic ${Base64.getEncoder().encodeToString(login)}")
        .header("Origin", site)
        .POST(HttpRequest.BodyPublishers.ofString(json.toJson(mapOf("owner" to owner, "title" to title))))
    val client = HttpClient.newBuilder().sslContext(authority?.let(::trusting) ?: SSLContext.getDefault())
    val response = client.build().sendAsync(request.build(), HttpResponse.BodyHandlers.ofString()).await()

    return when (val status = response.statusCode()) {
        200 -> json.fromJson(response.body(), Credentials::class.java)
        401, 403 -> throw CopyException.Denied("", "the backend has refused: $status ${response.body()}")
        else -> error("the backend has failed with status $status")
    }
}

fun trusting(pem: String): SSLContext {
    val certificate = CertificateFactory.getInstance("X.509").generateCertificate(pem.byteInputStream())
    val store = KeyStore.getInstance(KeyStore.getDefaultType()).apply { load(null) }
    store.setCertificateEntry("site", certificate)
    val trust = TrustManagerFactory.getInstance("PKIX").apply { init(store) }
    return SSLContext.getInstance("TLS").apply { init(null, trust.trustManagers, null) }
}

fun usage(): Nothing {
    System.err.println(USAGE)
    exitProcess(2)
}
