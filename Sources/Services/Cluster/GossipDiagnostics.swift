package import CacheMap
package import ClusterModel
package import Gossip
package import Interfaces
internal import SwiftProtobuf
package import Wire

/// The gossip counters by name, as `status --format json` shows them under `gossip`.
package struct GossipDiagnostics {
    package private(set) var counters: [String: UInt64] = [:]

    /// Gives each counter its name, such as `probes.failed`.
    package init(gossip: GossipCounters, links: LinkCounters, map: MapCounters) {
        add(links)
        add(gossip)
        add(map)
    }

    private mutating func add(_ links: LinkCounters) {
        add(
            "datagrams",
            [
                "in": links.datagramsIn, "out": links.datagramsOut, "bytesIn": links.datagramBytesIn,
                "bytesOut": links.datagramBytesOut, "unsent": links.datagramsUnsent,
                "underRetiredKey": links.datagramsUnderRetiredKey,
            ])
        for cause in DatagramDrop.allCases { counters["datagrams.dropped.\(cause.rawValue)"] = links.dropped(cause) }
        add(
            "links",
            [
                "now": UInt64(links.links), "handshakesCompleted": links.handshakesCompleted,
                "handshakesFailed": links.handshakesFailed, "handshakesRefused": links.handshakesRefused,
                "handshakesWithWrongKey": links.handshakesWithWrongKey,
                "handshakesTimedOut": links.handshakesTimedOut, "broken": links.linksBroken,
                "damaged": links.linksDamaged, "violated": links.linksViolated, "silent": links.linksSilent,
                "recordsIn": links.recordsIn, "recordsOut": links.recordsOut, "rekeys": links.rekeys,
                "streams": UInt64(links.openStreams), "servesDelayed": links.servesDelayed,
                "rateLimited": links.rateLimited,
            ])
        for (name, service) in links.services {
            add(
                "links.services.\(name)",
                [
                    "bytesIn": service.bytesIn, "bytesOut": service.bytesOut, "opened": service.streamsOpened,
                    "accepted": service.streamsAccepted,
                ])
        }
    }

    private mutating func add(_ map: MapCounters) {
        add(
            "cacheMap",
            [
                "deltasPublished": map.deltasPublished, "deltasReceived": map.deltasReceived, "gaps": map.gaps,
                "rootDifferences": map.rootDifferences, "fetches": map.fetches, "fetchesFailed": map.fetchesFailed,
                "wholeDigests": map.wholeDigests, "malformed": map.malformed, "refused": map.refused,
                "damaged": map.damaged, "unreliable": map.unreliable,
            ])
    }

    private mutating func add(_ gossip: GossipCounters) {
        add(
            "probes",
            [
                "begun": gossip.probes, "failed": gossip.probesFailed, "relayed": gossip.probesRelayed,
                "byStream": gossip.probesByStream,
            ])
        add(
            "members",
            [
                "accusations": gossip.accusations, "accusationsCleared": gossip.accusationsCleared,
                "suspicions": gossip.suspicions, "refutations": gossip.refutations, "deaths": gossip.deaths,
                "returns": gossip.returns, "ownRefutations": gossip.ownRefutations,
            ])
        counters["stalls"] = gossip.stalls
        counters["seedLookUps"] = gossip.seedLookUps
        counters["bootsTaken"] = gossip.bootsTaken
        add(
            "antiEntropy",
            [
                "differencesSeen": gossip.antiEntropy.differencesSeen, "byDatagrams": gossip.antiEntropy.byDatagrams,
                "byStream": gossip.antiEntropy.byStream, "mapRootDifferences": gossip.antiEntropy.mapRootDifferences,
            ])
        add("received", ["datagrams": gossip.received.datagrams, "bytes": gossip.received.bytes])
        add("sent", ["datagrams": gossip.sent.datagrams, "bytes": gossip.sent.bytes])
        let classes = gossip.sentBytes
        add(
            "sent.bytesOf",
            [
                "probing": classes.probing, "membership": classes.membership, "load": classes.load,
                "user": classes.user, "repair": classes.repair, "direct": classes.direct,
            ])
        let drops = gossip.dropped
        add(
            "dropped",
            [
                "malformed": drops.malformed, "oldBoot": drops.oldBoot, "ownIdentity": drops.ownIdentity,
                "questions": drops.questions, "relays": drops.relays, "members": drops.members,
                "userRecords": drops.userRecords, "tooLong": drops.tooLong, "heldBack": drops.heldBack,
                "directs": drops.directs, "sendsFailed": drops.sendsFailed,
            ])
    }

    private mutating func add(_ level: String, _ values: [String: UInt64]) {
        for (name, value) in values { counters["\(level).\(name)"] = value }
    }
}

extension LinksView {
    /// Creates the `links` part of `status --format json`; datagrams are in the gossip counters.
    package init(_ counters: LinkCounters, _ reports: [LinkReport], name: (PeerID) -> String) {
        self.init()
        for (service, moved) in counters.services {
            self.counters["services.\(service).bytesIn"] = moved.bytesIn
            self.counters["services.\(service).bytesOut"] = moved.bytesOut
            self.counters["services.\(service).streamsOpened"] = moved.streamsOpened
            self.counters["services.\(service).streamsAccepted"] = moved.streamsAccepted
        }
        let plain = [
            "broken": counters.linksBroken, "damaged": counters.linksDamaged, "violated": counters.linksViolated,
            "silent": counters.linksSilent, "recordsIn": counters.recordsIn, "recordsOut": counters.recordsOut,
            "rekeys": counters.rekeys, "servesDelayed": counters.servesDelayed, "rateLimited": counters.rateLimited,
            "now": UInt64(counters.links), "openStreams": UInt64(counters.openStreams),
            "handshakes.completed": counters.handshakesCompleted, "handshakes.failed": counters.handshakesFailed,
            "handshakes.refused": counters.handshakesRefused,
            "handshakes.withWrongKey": counters.handshakesWithWrongKey,
            "handshakes.timedOut": counters.handshakesTimedOut,
        ]
        self.counters.merge(plain) { $1 }
        links = reports.map { report in
            .with {
                $0.peer = name(report.peer)
                $0.address = "\(report.address)"
                $0.dialed = report.isDialer
                $0.cipher = report.cipher
                $0.ageSeconds = report.age.inSeconds
                $0.openStreams = UInt32(clamping: report.openStreams)
                $0.bytesOut = report.sent.bytes
                $0.bytesIn = report.received.bytes
            }
        }
    }
}
