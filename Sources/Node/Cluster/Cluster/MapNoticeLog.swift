internal import CacheMap
internal import Logging
internal import Wire

/// Tells an operator what the cache map noticed: one line per cause and minute, however often a peer gives reason.
struct MapNoticeLog: Sendable {
    private enum Cause: Hashable { case malformed, refused, damaged, unreliable }

    private let logger: Logger
    private var causes = RateLimitedLog<Cause>()

    init(logger: Logger) { self.logger = logger }

    mutating func log(_ notice: MapNotice) {
        switch notice {
        case .malformed(let peer, let error):
            log(
                .malformed, .warning, "dropped a malformed cache announcement",
                ["from": "\(peer)", "error": "\(error)"])
        case .refused(let peer):
            log(
                .refused, .warning, "refused a cache digest with missing or too many pages",
                ["from": "\(peer)"])
        case .damaged(let peer):
            log(.damaged, .info, "fetching a cache digest again: it differs from its owner's", ["of": "\(peer)"])
        case .unreliable(let peer):
            log(.unreliable, .info, "fetching a cache digest again: its owner denied too many keys", ["of": "\(peer)"])
        }
    }

    private mutating func log(_ cause: Cause, _ level: Logger.Level, _ text: String, _ metadata: Logger.Metadata) {
        causes.log(cause, to: logger, level, text, metadata)
    }
}
