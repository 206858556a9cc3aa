internal import ControlAPI
internal import Foundation
internal import HTTPServing
internal import Logging

/// Reloads a node's TLS files when their contents change.
///
/// It polls by path, because Kubernetes replaces a symlink above the files, which a watch on them would miss.
struct CertificateWatcher: Sendable {
    private static let pollInterval = Duration.seconds(1)

    private let paths: [String]
    private let initial: [Data?]

    /// Call it before the servers read the files, so that no change is missed.
    init(_ files: APITLS) {
        paths = [files.authority, files.certificate, files.key].compactMap(\.self)
        initial = paths.map { FileManager.default.contents(atPath: $0) }
    }

    /// Runs until the task is cancelled.
    func run(api: APIServer, https: HTTPServer?, logger: Logger) async {
        var (loaded, previous) = (initial, initial)
        var reported: [Data?]?
        while (try? await Task.sleep(for: Self.pollInterval)) != nil {
            let current = paths.map { FileManager.default.contents(atPath: $0) }
            defer { previous = current }
            // Files that are replaced one by one are loaded once they have stopped changing.
            guard current != loaded, current == previous else { continue }
            do {
                try api.reloadTLS()
                let texts = current.map { String(decoding: $0 ?? Data(), as: UTF8.self) }
                // The HTTP port uses TLS only if there is a CA.
                if texts.count == 3 {
                    try https?.replaceCertificates(authority: texts[0], certificate: texts[1], key: texts[2])
                }
                loaded = current
                reported = nil
                logger.notice("reloaded the TLS certificates")
            } catch {
                guard current != reported else { continue }
                reported = current
                logger.error("cannot reload the TLS certificates; the previous ones stay in use: \(error)")
            }
        }
    }
}
