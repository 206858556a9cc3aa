internal import Cluster
internal import ClusterModel
internal import Gossip
internal import Interfaces
internal import Sodium
internal import Synchronization
internal import Tasks
internal import Wire

/// The checks of `peerbuild doctor` that test connectivity to other nodes.
extension Doctor {
    /// Each node checks this many members and seeds, so that the work grows only linearly with the cluster.
    private static let neighboursMax = 8
    private static let connectTimeout = Duration.seconds(4)
    /// The first byte of a UDP probe.
    ///
    /// Cache map messages, which arrive the same way, have small tags.
    private static let probeTag: UInt8 = 0xD0
    private static let probeRounds = 5
    private static let probeInterval = Duration.milliseconds(200)
    /// Larger offsets make certificates, build history and the ages of cached results disagree between nodes.
    private static let clockOffsetSecondsMax = 5.0

    func diagnoseConnections() async -> [Finding] {
        // Check the members that follow this node by ID, so that every member is checked by several others.
        let members = peers.cluster.upPeers
        let ring = members.filter { $0.id > peers.cluster.selfID } + members.filter { $0.id < peers.cluster.selfID }
        async let paths = Self.collect(Array(ring.prefix(Self.neighboursMax))) { await self.diagnosePath(to: $0) }
        var findings = await diagnoseSeeds(except: Set(members.map(\.address))) + paths
        let keySet = await peers.keys.keySet
        if let other = members.first(where: { $0.loadAt != nil && $0.load.keySet != keySet }) {
            findings.append(
                Finding(
                    .warning, .key, "has different cluster keys than \(other.name)",
                    remedy: "compare `peerbuild keys list` on both; this is normal for some seconds during a rotation"))
        } else if !findings.contains(where: { $0.check == .key }) {
            let message =
                settings.process.keys != nil || settings.cluster.isEnrolled
                ? "the cluster key is loaded" : "no key file: only this account's nodes on this machine can join"
            findings.append(Finding(.ok, .key, message))
        }
        return findings + [diagnoseKeyFile()].compactMap(\.self)
    }

    /// Nodes never rewrite a key file, which they may share or mount read-only.
    private func diagnoseKeyFile() -> Finding? {
        guard let path = settings.cluster.keyFile, let stored = try? ClusterKeyRing(file: path),
            !stored.keys.contains(where: { $0.fingerprint == peers.keys.ring.primary.fingerprint })
        else { return nil }
        return Finding(
            .warning, .key,
            "the key file \(path) is stale: this node can restart, but a new machine cannot join with it",
            remedy:
                "replace it with the file of `peerbuild keys rotate --out FILE`, or add machines with `peerbuild token create`"
        )
    }

    // MARK: Seeds

    private func diagnoseSeeds(except joined: Set<PeerAddress>) async -> [Finding] {
        let addresses = await peers.seeds.lookUp().filter { !joined.contains($0) }
        let unresolved = await peers.seeds.views.filter { !$0.error.isEmpty }.map { seed in
            Finding(.error, .dns, describing: "seed \(seed.name): \(seed.error)")
        }
        let findings: [Finding?] = await Array(Set(addresses).prefix(Self.neighboursMax)).concurrentMap {
            await self.diagnoseSeed($0, isAlone: joined.isEmpty)
        }
        return unresolved + findings.compactMap(\.self).sorted { $0.message < $1.message }
    }

    /// Checks a seed that is not a member.
    ///
    /// A failure is only a warning if the node has found other members.
    private func diagnoseSeed(_ address: PeerAddress, isAlone: Bool) async -> Finding? {
        guard address != peers.address else { return nil }
        let evidence = await peers.links.probeTCP(at: address, within: Self.connectTimeout)
        switch evidence {
        case .answered: return Finding(.ok, .key, "seed \(address) accepts the cluster key")
        case .accepted:
            // A handshake with this node itself, at another of its addresses, ends the same way.
            let isOwn =
                address.port == peers.boundPort
                && (address.isLoopback || peers.announcedAddresses.contains(address.host))
            guard !isOwn else { return nil }
            return Finding(
                .error, .key, "seed \(address) accepts the connection but refuses this node",
                remedy: "give both the same --cluster-key-file and --cluster-name, and --join the seed's --bind address"
            )
        case .refused, .silent, .unreachable:
            return Self.failure(evidence, to: "seed", at: address, status: isAlone ? .error : .warning)
        }
    }

    private static func failure(
        _ evidence: TCPProbeResult, to name: String, at address: PeerAddress, status: Finding.Status = .error
    ) -> Finding {
        let firewall =
            "allow TCP port \(address.port) between the nodes in both directions, and check --advertise there"
        let (cause, remedy) =
            switch evidence {
            case .refused: ("the connection is refused", "start the node there with that --bind, or " + firewall)
            case .silent: ("no answer", firewall)
            case .unreachable: ("no route to the host", "check the routes, or " + firewall)
            case .accepted, .answered:
                ("something else answers, or the node is overloaded", "check the log and --advertise of that node")
            }
        return Finding(status, .ports, "TCP to \(name) (\(address)): \(cause)", remedy: remedy)
    }

    // MARK: Members

    /// Checks one direction: a new TCP connection, and small and large UDP datagrams.
    private func diagnosePath(to member: Member) async -> [Finding] {
        async let arrived = sendProbes(to: member)
        let evidence = await peers.links.probeTCP(at: member.address, within: Self.connectTimeout)
        var findings: [Finding] = []
        if case .answered(member.id, _) = evidence {
            findings.append(Finding(.ok, .ports, "TCP to \(member.name)"))
        } else {
            findings.append(Self.failure(evidence, to: member.name, at: member.address))
        }
        guard let bytes = await arrived else { return findings }
        if bytes == 0 {
            return findings + [
                Finding(
                    .error, .ports, "UDP to \(member.name) (\(member.address)): no datagram arrives",
                    remedy: "allow UDP port \(member.address.port) between the nodes in both directions")
            ]
        }
        findings.append(Finding(.ok, .ports, "UDP to \(member.name)"))
        guard bytes < (await peers.cluster.directBytesMax) else { return findings }
        return findings + [
            Finding(
                .error, .mtu, "UDP to \(member.name): small datagrams arrive, large ones do not",
                remedy:
                    "correct the MTU of the interfaces on the path, or lower --packet-limit from \(settings.cluster.packetLimit)"
            )
        ]
    }

    /// Returns the size of the largest probe that arrived, or nil if the member cannot be queried.
    private func sendProbes(to member: Member) async -> Int? {
        let (id, large) = (nextProbe.wrappingAdd(1, ordering: .relaxed).newValue, await peers.cluster.directBytesMax)
        var arrived: Int?
        for _ in 0..<Self.probeRounds where arrived != large {
            for bytes in [2, large] {
                await peers.cluster.handle(
                    .sendDirect([Self.probeTag] + [UInt8](repeating: id, count: bytes - 1), to: member.id))
            }
            try? await Task.sleep(for: Self.probeInterval)
            guard let response = try? await call(member, Request(probe: id)) else { return nil }
            arrived = max(arrived ?? 0, response.probeBytes)
        }
        return arrived
    }

    /// Records a member's UDP probe.
    ///
    /// Returns false if the datagram is not a probe.
    func receiveProbe(_ datagram: [UInt8], from peer: PeerID) -> Bool {
        guard datagram.count > 1, datagram[0] == Self.probeTag else { return false }
        probes.withLock { probes in
            let before = probes[peer].flatMap { $0.id == datagram[1] ? $0.bytes : nil } ?? 0
            probes[peer] = (datagram[1], max(before, datagram.count))
        }
        return true
    }

    /// Exchanges full-size TCP segments, in both directions.
    func diagnoseLargePackets(to member: Member) async -> [Finding] {
        // Try twice, because a busy peer can cause one timeout.
        for _ in 0..<2 where await peers.stalls.echo(member.id) {
            return [Finding(.ok, .mtu, "full-size packets to and from \(member.name)").at(settings.name)]
        }
        // If small packets are lost too, the port check has already reported it.
        guard case .answered = await peers.links.probeTCP(at: member.address, within: Self.connectTimeout)
        else { return [] }
        let remedy =
            "give the interfaces of both nodes the MTU of the path between them (`tracepath \(member.address.host)`), "
            + "or let ICMP \"fragmentation needed\" through"
        let message = "TCP with \(member.name): small packets arrive, full-size ones do not"
        return [Finding(.error, .mtu, message, remedy: remedy).at(settings.name)]
    }

    func diagnoseClock(of member: Member) async -> [Finding] {
        let start = now
        guard let time = try? await call(member, Request()).time else { return [] }
        // The member read its clock between these two instants.
        let offset = time - min(max(time, start), now)
        guard abs(offset) > Self.clockOffsetSecondsMax else {
            return [Finding(.ok, .clock, "agrees with \(settings.name)")]
        }
        let message =
            "is \(Int(min(abs(offset), 1e12).rounded())) s \(offset > 0 ? "ahead of" : "behind") \(settings.name)"
        return [
            Finding(.error, .clock, message, remedy: "synchronize both machines by NTP (`timedatectl set-ntp true`)")
        ]
    }
}
