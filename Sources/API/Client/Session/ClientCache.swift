internal import Foundation

/// The user's directory for data that only saves time.
enum ClientCache {
    /// Returns the path of an entry; nil if the user has no such directory.
    static func path(of name: String) -> String? {
        let environment = ProcessInfo.processInfo.environment
        let caches = [environment["XDG_CACHE_HOME"], environment["HOME"].map { $0 + "/.cache" }]
        return caches.compactMap { $0 }.first { $0.hasPrefix("/") }.map { $0 + "/peerbuild/" + name }
    }
}
