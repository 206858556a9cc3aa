internal import Foundation
internal import Synchronization

/// A fake of GitHub's cache service and its blob storage.
///
/// Entries are reserved, uploaded and finalised, and are never written twice. A lookup returns the newest entry with a
/// prefix.
package final class GitHubCacheServer: Sendable {
    package struct Entry {
        package var key: String
        package var bytes: [UInt8] = []
        var blocks: [String: [UInt8]] = [:]
        var isDone = false
    }

    /// A token that may write the caches of the main branch.
    package static let token: String = {
        let claims = #"{"ac":"[{\"Scope\":\"refs/heads/main\",\"Permission\":3}]","nbf":1,"exp":4102444800}"#
        let payload = Data(claims.utf8).base64EncodedString().replacing("=", with: "").replacing("+", with: "-")
        // BuildKit requires a validity period, and an algorithm in the header.
        return "eyJhbGciOiJIUzI1NiJ9.\(payload.replacing("/", with: "_")).sig"
    }()

    private let entries = Mutex<[Entry]>([])

    package init() {}

    package var stored: [Entry] { entries.withLock(\.self) }

    package func answer(_ request: LoopbackHTTPServer.Request) -> LoopbackHTTPServer.Response {
        if request.target.hasPrefix("/blob/") { return blob(request) }
        guard request.header("Authorization") == "Bearer \(Self.token)",
            let question = try? JSONSerialization.jsonObject(with: Data(request.body)) as? [String: Any],
            let key = question["key"] as? String, question["version"] is String, let host = request.header("Host")
        else { return .init(401) }
        return entries.withLock { entries in
            switch request.target {
            case "/twirp/github.actions.results.api.v1.CacheService/CreateCacheEntry":
                guard !entries.contains(where: { $0.key == key }) else {
                    return .init(409, body: Array(#"{"code":"already_exists","msg":"taken"}"#.utf8))
                }
                entries.append(Entry(key: key))
                return Self.json(["ok": true, "signed_upload_url": "http://\(host)/blob/\(entries.count - 1)?sig=1"])
            case "/twirp/github.actions.results.api.v1.CacheService/FinalizeCacheEntryUpload":
                guard let index = entries.firstIndex(where: { $0.key == key }),
                    question["size_bytes"] as? Int == entries[index].bytes.count
                else { return Self.json(["ok": false]) }
                entries[index].isDone = true
                return Self.json(["ok": true, "entry_id": "1"])
            case "/twirp/github.actions.results.api.v1.CacheService/GetCacheEntryDownloadURL":
                guard let index = entries.lastIndex(where: { $0.isDone && $0.key.hasPrefix(key) }) else {
                    return Self.json(["ok": false])
                }
                return Self.json([
                    "ok": true, "matched_key": entries[index].key,
                    "signed_download_url": "http://\(host)/blob/\(index)?sig=1",
                ])
            default: return .init(404)
            }
        }
    }

    /// "Put Blob", "Put Block", "Put Block List" and "Get Blob" of Azure's storage.
    private func blob(_ request: LoopbackHTTPServer.Request) -> LoopbackHTTPServer.Response {
        let query = URLComponents(string: request.target)?.queryItems ?? []
        let block = query.first { $0.name == "blockid" }?.value
        guard request.header("Authorization") == nil, query.contains(where: { $0.name == "sig" }),
            let index = Int(request.target.dropFirst("/blob/".count).prefix { $0 != "?" })
        else { return .init(403) }
        let headers = [("x-ms-request-id", "1")]
        return entries.withLock { entries in
            guard request.method == "PUT" else { return .init(200, headers: headers, body: entries[index].bytes) }
            switch query.first(where: { $0.name == "comp" })?.value {
            case "block": entries[index].blocks[block ?? ""] = request.body
            case "blocklist":
                let list = String(decoding: request.body, as: UTF8.self)
                entries[index].bytes = list.matches(of: /<Latest>(.*?)<\/Latest>/).flatMap {
                    entries[index].blocks[String($0.1)] ?? []
                }
            default:
                guard request.header("x-ms-blob-type") == "BlockBlob" else { return .init(400) }
                entries[index].bytes = request.body
            }
            return .init(201, headers: headers)
        }
    }

    private static func json(_ object: [String: Any]) -> LoopbackHTTPServer.Response {
        .init(200, body: [UInt8]((try? JSONSerialization.data(withJSONObject: object)) ?? Data()))
    }
}
