internal import Files
internal import Glibc
internal import Isolation

/// Finds out whether this machine's firewall lets steps through: Docker's and ufw's forward nothing unasked.
///
/// Rules have many owners and more than one form, so a packet is sent: from the steps' router to a network namespace that
/// is connected for this moment.
struct FirewallProbe {
    let scripts: RouterScripts
    let ip: NetworkTool
    let router: NetworkNamespace

    private static let port = "9"
    /// Three seconds in all: on a busy machine a new link comes up late, and a lost ARP request is repeated after one second.
    private static let attemptsMax = 30
    private static let attemptTimeoutMilliseconds: Int32 = 100

    /// False when nothing arrives.
    func passes() throws -> Bool {
        let host = try NetworkNamespace.ofThisProcess()
        let end = try NetworkNamespace.make()
        let (ip, scripts) = (ip, scripts)
        // The kernel removes the link of the previous probe in the background.
        if if_nametoindex(scripts.probeInterface) != 0 { _ = try? ip.run(["link delete \(scripts.probeInterface)"]) }
        try end.run { _ = try ip.run(scripts.probeLinks(host: host.path)) }
        // The link goes with its other end.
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
