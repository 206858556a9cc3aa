internal import Foundation

/// The time of day, as events of builds, records and reports have it.
package enum UnixTime {
    /// Nanoseconds since 1970.
    package static func now() -> Int64 { Int64(Date().timeIntervalSince1970 * 1_000_000_000) }
}
