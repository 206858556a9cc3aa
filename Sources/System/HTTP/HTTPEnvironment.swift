internal import Foundation

/// The proxies and certificate authorities that environment variables select for all outgoing HTTP requests.
package struct HTTPEnvironment: Sendable {
    /// Returns a new TCP socket of an address family, or -1.
    package typealias SocketOpener = @Sendable (_ family: Int32) -> Int32

    /// The settings of this process, read once.
    package static let process = HTTPEnvironment(ProcessInfo.processInfo.environment)

    /// The proxies, and the hosts that are reached without them.
    package let proxies: ProxySettings
    package let authorities: SystemAuthorities
    /// Opens the sockets of requests that use no proxy, for example in another network namespace.
    package var openDirectSocket: SocketOpener?

    package init(_ environment: [String: String]) {
        proxies = ProxySettings(environment: environment)
        authorities = SystemAuthorities(environment)
    }
}
