internal import Files
internal import Glibc
internal import Isolation

/// Tests whether the host's firewall forwards the packets of steps; Docker and ufw drop them by default.
///
/// Rules come from many tools and in several forms, so the probe sends a real packet from the steps' router to a
/// temporary network namespace.
struct FirewallProbe {
    let scripts: RouterScripts
    let ip: NetworkTool
    let router: NetworkNamespace

    private static let port = "9"
    /// Three seconds in all: on a busy machine a new link comes up late, and a lost ARP request is repeated after one second.
    private static let attemptsMax = 30
    private static let attemptTimeoutMilliseconds: Int32 = 100

    /// Returns false if no packet arrives.
    func passes() throws -> Bool {
        let host = try NetworkNamespace.ofThisProcess()
        let end = try NetworkNamespace.make()
        let (ip, scripts) = (ip, scripts)
        // The kernel removes the link of the previous probe in the background.
        if if_nametoindex(scripts.probeInterface) != 0 { _ = try? ip.run(["link delete \(scripts.probeInterface)"]) }
        try end.run { _ = try ip.run(scripts.probeLinks(host: host.path)) }
        // The veth link disappears with the namespace at its other end.
        try ip.run(scripts.hostLinksToProbe)
        let address = scripts.probe
        let receiver = try end.run { try NetworkSocket.open(address, Self.port, SOCK_DGRAM, .bind) }
        let sender = try router.run { try NetworkSocket.open(address, Self.port, SOCK_DGRAM, .connect) }
        for _ in 0..<Self.attemptsMax {
            _ = send(sender.number, [0], 1, 0)
            if receiver.isReadable(withinMilliseconds: Self.attemptTimeoutMilliseconds) { return true }
        }
        return false
    }
}
