internal import Foundation

/// The wall clock time, as build events, records and reports store it.
package enum UnixTime {
    /// Nanoseconds since 1970.
    package static func now() -> Int64 { Int64(Date().timeIntervalSince1970 * 1_000_000_000) }

    /// Seconds since 1970.
    package static var seconds: Int64 { now() / 1_000_000_000 }

    /// Milliseconds since 1970.
    package static var milliseconds: UInt64 { UInt64(clamping: now() / 1_000_000) }
}
