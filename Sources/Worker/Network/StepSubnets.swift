/// Chooses the subnet of a node's steps, whose addresses neither the node nor its steps can reach elsewhere.
enum StepSubnets {
    /// Returns the unused subnets in order of preference, beginning at the one that `seed` selects.
    ///
    /// `addresses` are those of the machine and its resolvers. A machine reaches most of its network by the default
    /// route, so one that has anything in 10.0.0.0/8 gets a subnet of 240.0.0.0/4, which the internet does not route.
    /// Both ranges avoid the defaults of clouds, Docker, Kubernetes, Podman and Istio.
    static func candidates(routed: [IPv4Subnet], addresses: [String], seed: UInt8) -> [IPv4Subnet] {
        let first: Int = addresses.contains { $0.hasPrefix("10.") } ? 248 : 10
        let all: [IPv4Subnet] = (0..<256).compactMap { offset in
            let number: Int = (Int(seed) + offset) % 256
            return IPv4Subnet("\(first).\(112 + number / 16).\(number % 16 * 16).0/20")
        }
        return all.filter { !routed.contains(where: $0.overlaps) && !addresses.contains(where: $0.contains) }
    }
}
