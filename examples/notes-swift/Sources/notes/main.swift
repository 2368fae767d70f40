// A command-line client for a notebook of examples/notes. It works offline.
// docs/how-to/apps.md shows how to build and run it.

import Foundation
import Troupe

/// The browser also stores a Yjs document in each note, which this program leaves alone.
struct Note: Codable {
    var title: String
    var body = ""
    var trashed = false
}

let arguments = Array(CommandLine.arguments.dropFirst())
guard arguments.count >= 4, arguments[2].contains("/") else { usage() }
let backend = Backend(site: arguments[0], user: arguments[1], notebook: arguments[2])
let operands = Array(arguments.dropFirst(4))

let authority = try backend.authorityFile.map { try String(contentsOfFile: $0, encoding: .utf8) }
let bucket = try Bucket.named("notes", endpoints: backend.site, rootCertificatesPem: authority) {
    [backend] in try backend.fetchCredentials()
}
let key = "notebooks/\(backend.notebook)/notes"
let file = URL(fileURLWithPath: "\(backend.user)-\(backend.notebook.replacingOccurrences(of: "/", with: "-")).db")
let copy = try await LocalCopy.open(bucket, scope: .partition(key: key), file: file)
let notes = copy.partition(key: key)

switch (arguments[3], operands.count) {
case ("list", 0):
    break
case ("watch", 0):
    for await change in copy.changes where change.keys != [] { try await show(notes) }
case ("add", 2):
    let id = "\(Int(Date().timeIntervalSince1970 * 1000))-\(UUID().uuidString.prefix(8).lowercased())"
    try await notes.set(sortKey: id, value: JSONEncoder().encode(Note(title: operands[0], body: operands[1])))
case ("delete", 1):
    try await notes.delete(sortKey: operands[0])
default:
    usage()
}

do {
    try await copy.sync(timeout: 30)
} catch let error as CopyError {
    let status = try await copy.status()
    write("\(status.unsent) edits are not sent: \(status.error?.message ?? error.code)", to: .standardError)
}
try await show(notes)
try await copy.shutdown()

/// Prints the notes, newest first. A note with a conflict has one line for each value.
func show(_ notes: LocalPartition) async throws {
    for item in try await notes.entries(reverse: true) {
        for value in item.values {
            let note = (try? JSONDecoder().decode(Note.self, from: value)) ?? Note(title: "(open this note in a browser)")
            if !note.trashed { write("\(item.key.sortKey)  \(note.title): \(note.body)") }
        }
    }
    write("")
}

struct Backend {
    let site: String
    let user: String
    let notebook: String
    /// The certificate of a private authority, such as that of Caddy on localhost.
    let authorityFile = ProcessInfo.processInfo.environment["NOTES_CA"]

    /// Asks for temporary credentials, as the page does. An app would use URLSession, which cannot
    /// trust a private authority on Linux.
    func fetchCredentials() throws -> Credentials {
        let name = notebook.components(separatedBy: "/")
        let body = try JSONEncoder().encode(["owner": name[0], "title": name[1]])
        let login = "\(user):\(ProcessInfo.processInfo.environment["NOTES_PASSWORD"] ?? "")"

        let curl = Process()
        let input = Pipe()
        let output = Pipe()
        curl.executableURL = URL(fileURLWithPath: "/usr/bin/curl")
        curl.arguments = ["--silent", "--write-out", "%{http_code}", "--header", "@-", "\(site)/api/credentials"]
            + ["--data-raw", String(decoding: body, as: UTF8.self)] + (authorityFile.map { ["--cacert", $0] } ?? [])
        curl.standardInput = input
        curl.standardOutput = output
        try curl.run()
        // Other users could read a password among the arguments.
        let headers = "Origin: \(site)\nAuthorization: Basic \(Data(login.utf8).base64EncodedString())"
        write(headers, to: input.fileHandleForWriting)
        try input.fileHandleForWriting.close()
        let response = output.fileHandleForReading.readDataToEndOfFile()

        switch String(decoding: response.suffix(3), as: UTF8.self) {
        case "200":
            struct Issued: Decodable { let accessKeyId, secretAccessKey, sessionToken: String }
            let issued = try JSONDecoder().decode(Issued.self, from: response.dropLast(3))
            return Credentials(
                accessKeyId: issued.accessKeyId, secretAccessKey: issued.secretAccessKey,
                sessionToken: issued.sessionToken)
        case "401", "403":
            throw CopyError.Denied(code: "", reason: "the backend has refused")
        case let status:
            throw CopyError.Unavailable(code: "", reason: "the backend has failed with status \(status)")
        }
    }
}

/// Writes a line without buffering, so that `watch` works in a pipe.
func write(_ line: String, to file: FileHandle = .standardOutput) {
    file.write(Data("\(line)\n".utf8))
}

func usage() -> Never {
    write("usage: notes SITE USER OWNER/TITLE (list | watch | add TITLE BODY | delete ID)", to: .standardError)
    exit(2)
}
