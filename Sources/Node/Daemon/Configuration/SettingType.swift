internal import Authorization
internal import ClusterModel
internal import GarbageCollection
internal import GoFormats
internal import Interfaces
internal import Login
internal import OCI
internal import Scheduler
internal import Worker

/// Parses, validates and formats the value of a setting.
struct SettingType<Value: Sendable>: Sendable {
    var syntax: SettingSyntax
    /// Returns nil, and appends to `invalid`, if the texts contain no usable value.
    var parse: @Sendable (_ texts: [String], _ invalid: inout [String]) -> Value?
    var format: @Sendable (Value) -> [String]
}

// MARK: Combinators

extension SettingType {
    /// A single value.
    ///
    /// If several texts are given, the last one counts.
    static func scalar(
        _ name: String, _ expected: String, kind: SettingSyntax.Kind = .string,
        format: @escaping @Sendable (Value) -> String = { "\($0)" }, parse: @escaping @Sendable (String) -> Value?
    ) -> Self {
        Self(syntax: SettingSyntax(kind: kind, name: name, expected: expected)) { texts, invalid in
            guard let text = texts.last else { return nil }
            if let value = parse(text) { return value }
            invalid.append(text)
            return nil
        } format: {
            [format($0)]
        }
    }

    /// A value that is nil unless it is set.
    static func optional<Wrapped>(_ type: SettingType<Wrapped>) -> Self where Value == Wrapped? {
        type.map {
            $0
        } back: {
            $0
        }
    }

    static func list<Element>(_ type: SettingType<Element>) -> Self where Value == [Element] {
        var syntax: SettingSyntax = type.syntax
        syntax.kind = .list
        return Self(syntax: syntax) { texts, invalid in
            texts.compactMap { type.parse([$0], &invalid) }
        } format: {
            $0.flatMap(type.format)
        }
    }

    static func set<Element>(_ type: SettingType<Element>) -> Self where Value == Set<Element> {
        SettingType<[Element]>.list(type).map {
            Set($0)
        } back: { elements in
            elements.sorted { type.format($0).lexicographicallyPrecedes(type.format($1)) }
        }
    }

    /// Keeps a flag or a TOML string with a comma as one item, because `a,b` could mean both conditions or either.
    var unsplit: Self {
        var type: Self = self
        type.syntax.mayHaveCommas = true
        return type
    }

    /// Stores the value as another type.
    ///
    /// `back` returns nil for a value that is unset.
    func map<Stored>(
        _ convert: @escaping @Sendable (Value) -> Stored, back: @escaping @Sendable (Stored) -> Value?
    ) -> SettingType<Stored> {
        SettingType<Stored>(syntax: syntax) { texts, invalid in
            parse(texts, &invalid).map(convert)
        } format: {
            back($0).map(format) ?? []
        }
    }
}

// MARK: General types

extension SettingType<Bool> {
    static var boolean: Self { .scalar("bool", "true or false", kind: .boolean) { Bool($0) } }
}

extension SettingType<String> {
    static func string(_ name: String = "string") -> Self { .scalar(name, "a string") { $0 } }

    static func string(_ name: String, _ expected: String, where isValid: @escaping @Sendable (String) -> Bool) -> Self
    {
        .scalar(name, expected) { isValid($0) ? $0 : nil }
    }

    static var path: Self { .scalar("path", "a path") { $0 } }
}

extension SettingType where Value: CaseIterable & RawRepresentable<String> {
    /// One of the raw values of an enum.
    static func choice(_ name: String) -> Self {
        let names = Value.allCases.map(\.rawValue).joined(separator: ", ")
        return .scalar(name, "one of " + names, format: { $0.rawValue }, parse: { Value(rawValue: $0) })
    }
}

extension SettingType where Value: FixedWidthInteger {
    static func integer(_ range: ClosedRange<Value>, orZero: Bool = false) -> Self {
        let expected = "a number from \(range.lowerBound) to \(range.upperBound)" + (orZero ? ", or 0" : "")
        return .scalar("int", expected, kind: .integer) { text in
            Value(text).flatMap { range.contains($0) || (orZero && $0 == 0) ? $0 : nil }
        }
    }

    /// A number of bytes.
    ///
    /// As in buildkitd.toml, every unit is a power of 1024.
    static func size(min: Value = 0, max: Value = .max, orZero: Bool = false) -> Self {
        let format: @Sendable (Value) -> String = { ByteSize.formatExact(Int64($0)) }
        let bounds =
            max < .max
            ? "from \(min) to \(max) bytes"
            : min > 0 ? "of at least \(format(min)), with a unit" : "with a unit, such as 16MB"
        // Limits of packets and rates are small, and their minimum rules out a forgotten unit.
        let bareMin: Int64 = min >= 512 ? Int64(min) : 1_000_000
        return .scalar("size", "a size \(bounds)" + (orZero ? ", or 0" : ""), format: format) { text in
            let bytes = ByteSize.parseLimit(text, bareMin: bareMin).flatMap { Value(exactly: $0) }
            return bytes.flatMap { (min...max).contains($0) || (orZero && $0 == 0) ? $0 : nil }
        }
    }
}

extension SettingType<Duration> {
    /// A duration in Go's syntax, or a number of seconds.
    static func duration(min: Duration = .zero, max: Duration? = nil) -> Self {
        let format: @Sendable (Duration) -> String = { GoDuration.format($0) }
        let bounds =
            max.map { "from \(format(min)) to \(format($0))" }
            ?? (min > .zero ? "of at least \(format(min))" : "such as 90s, 1h30m or 7d")
        return .scalar("duration", "a duration \(bounds)", format: format) { text in
            GoDuration.parse(text).flatMap { $0 >= min && $0 <= max ?? $0 ? $0 : nil }
        }
    }
}

// MARK: Types of particular settings

extension SettingType<DiskSpace> {
    static var diskSpace: Self {
        .scalar("size", "a size with a unit, such as 20GB, or a percentage of the disk such as 60%") { space in
            switch space {
            case .bytes(let bytes): ByteSize.formatExact(bytes)
            case .percent(let percent): "\(percent)%"
            }
        } parse: { text in
            guard text.last == "%" else { return ByteSize.parseLimit(text).map { .bytes($0) } }
            return Int64(text.dropLast()).flatMap { (0...100).contains($0) ? .percent($0) : nil }
        }
    }
}

extension SettingType<String> {
    /// The name of a node or cluster.
    ///
    /// It is short because every gossip message can carry it.
    static var name: Self {
        .string("name", "1 to 64 letters, digits or any of -_.") { (1...64).contains($0.count) && isHostName($0) }
    }

    /// `HOST:PORT`, or a DNS name with SRV records.
    static var seed: Self {
        .string("address", "HOST:PORT with a port from 1 to 65535, or a DNS name") { text in
            PeerAddress(text).map { $0.port > 0 } ?? (isHostName(text) && text.contains(where: \.isLetter))
        }
    }

    /// An HTTP or HTTPS URL, stored without a trailing slash.
    static var baseURL: Self {
        .scalar("url", "a URL without credentials or query, such as https://builds.example.com") { text in
            guard text.hasPrefix("http://") || text.hasPrefix("https://"),
                text.utf8.allSatisfy({ (0x21..<0x7F).contains($0) && !"#?@".utf8.contains($0) })
            else { return nil }
            return text.last == "/" ? String(text.dropLast()) : text
        }
    }

    /// The dashboard puts it into a shell command.
    static var clientAddress: Self {
        .string("address", "tcp://HOST:PORT") { text in
            text.hasPrefix("tcp://") && (try? APIAddress(text)) != nil
                && isHostName(text.filter { !":/[]".contains($0) })
        }
    }

    static var certificates: Self {
        .string("pem", "the text of certificates in PEM form, without a key") {
            $0.contains("-----BEGIN CERTIFICATE-----") && $0.contains("-----END CERTIFICATE-----")
                && !$0.contains("PRIVATE KEY")
        }
    }

    static var secureURL: Self { .string("url", "a URL with https") { IssuerKeys.isSecure($0) } }

    /// An image repository, stored with its full name and without a tag.
    static var repository: Self {
        .scalar("name", "a repository name, such as docker/dockerfile") { (try? Reference(parsing: $0))?.name }
    }

    /// The host of an image name, which clients tell from a repository by its dot or port.
    static var registryHost: Self {
        .string("host", "HOST or HOST:PORT as in an image name, such as images.example.com") { text in
            (try? Reference(parsing: text + "/name"))?.host.lowercased() == text.lowercased()
        }
    }

    static var ipAddress: Self {
        .string("address", "an IP address") { text in
            var dns = DNSSettings()
            dns.nameServers = [text]
            return dns.invalidNameServers.isEmpty
        }
    }

    private static func isHostName(_ text: String) -> Bool {
        text.allSatisfy { $0.isASCII && ($0.isLetter || $0.isNumber || "-_.".contains($0)) }
    }
}

extension SettingType<CertificatePattern> {
    static var certificatePattern: Self {
        .scalar("pattern", "one FIELD=PATTERN that a value of CN, O, OU, DNS, URI or EMAIL can match") {
            CertificatePattern($0)
        }.unsplit
    }
}

extension SettingType<ScopeRule> {
    static var scopeRule: Self {
        .scalar("rule", "one SCOPE:FIELD=PATTERN, such as shop/main:OU=shop") { ScopeRule($0) }.unsplit
    }
}

extension SettingType<CacheScope> {
    static var guestScope: Self {
        .scalar("scope", "a scope that can have children, such as shop/main/guests") { text in
            CacheScope(text + "/guest")?.parent
        }
    }
}

extension SettingType<Role> {
    static var defaultRole: Self {
        .scalar(
            "role", "one of build, read, metrics, none", format: { $0.rawValue },
            parse: { Role(rawValue: $0).flatMap { $0 == .admin ? nil : $0 } })
    }
}

extension SettingType<PeerAddress> {
    static func hostPort(minPort: UInt16) -> Self {
        .scalar("host:port", "HOST:PORT with a port from \(minPort) to 65535") { text in
            PeerAddress(text).flatMap { $0.port >= minPort ? $0 : nil }
        }
    }
}

extension SettingType<APIAddress> {
    static var listenAddress: Self {
        .scalar("address", "unix:///PATH or tcp://HOST:PORT") { text in
            // The listener explains what is wrong with a path.
            text.hasPrefix("unix:///") ? .unix(path: String(text.dropFirst("unix://".count))) : try? APIAddress(text)
        }
    }
}

extension SettingType<HTTPListenAddress> {
    static var httpAddress: Self {
        .scalar("host:port", "HOST:PORT, such as 0.0.0.0:7980, or off") { address in
            address.requested?.description ?? "off"
        } parse: { text in
            text == "off" ? .off : PeerAddress(text).map { .fixed($0) }
        }
    }
}

extension SettingType<IPv4Subnet> {
    static var subnet: Self {
        let lengths = 8...StepNetworkSettings.rangePrefixLengthMax
        return .scalar("cidr", "an IPv4 subnet from /8 to /\(lengths.upperBound), such as 10.112.0.0/20") { text in
            IPv4Subnet(text).flatMap { lengths.contains($0.prefixLength) ? $0 : nil }
        }
    }
}

extension SettingType<Entitlement> {
    static var entitlement: Self { entitlement(or: []) }

    /// One of BuildKit's entitlements, or of `others`.
    static func entitlement(or others: [Entitlement]) -> Self {
        let known: [Entitlement] = [.networkHost, .securityInsecure, .device] + others
        let names = known.map(\.rawValue).joined(separator: ", ")
        return .scalar("entitlement", "one of " + names) { text in known.first { $0.rawValue == text } }
    }
}

extension SettingType<Set<Entitlement>?> {
    /// A list of entitlements in which `none` stands for the empty one, which differs from an unset list.
    static var grantedEntitlements: Self {
        let name = SettingType<Entitlement>.entitlement(or: [.hostResources])
        let list = SettingType<Set<Entitlement>>.set(name)
        var syntax = list.syntax
        syntax.expected += ", or none"
        return Self(syntax: syntax) { texts, invalid in
            list.parse(texts.filter { $0 != "none" }, &invalid).map { Optional($0) }
        } format: { granted in
            granted.map { $0.isEmpty ? ["none"] : list.format($0) } ?? []
        }
    }
}

extension SettingType<BuildPriority> {
    static var priority: Self {
        .scalar("priority", "one of low, normal, high") { text in BuildPriority.allCases.first { "\($0)" == text } }
    }
}

extension SettingType<LabelConstraint> {
    static var labelConstraint: Self {
        .scalar("constraint", "one KEY=VALUE or KEY!=VALUE, without spaces", format: \.flag) { text in
            // Every node meets `pool != a` and `pool!=a,pool!=b`, since none has such a label.
            guard let constraint = LabelConstraint(flag: text), !constraint.value.contains("=") else { return nil }
            return text.contains { $0.isWhitespace || ",\"'".contains($0) } ? nil : constraint
        }.unsplit
    }

    static var label: Self {
        .scalar("label", "KEY=VALUE", format: \.flag) { text in
            let isPair: Bool = text.split(separator: "=").count == 2 && text.count { "=!".contains($0) } == 1
            return isPair ? LabelConstraint(flag: text) : nil
        }
    }
}

extension SettingType<Platform> {
    static var platform: Self {
        .scalar("platform", "OS/ARCHITECTURE, such as linux/arm64") { $0.contains(" ") ? nil : Platform($0) }
    }
}

extension SettingType<UInt32?> {
    /// A user or group ID.
    ///
    /// A negative one leaves the owner unchanged, as in chown(2).
    static var ownerID: Self {
        SettingType<Int32>.scalar("id", "a numeric ID", kind: .integer) { Int32($0) }
            .map {
                UInt32(exactly: $0)
            } back: {
                $0.map { Int32(clamping: $0) }
            }
    }
}

extension SettingType<[String: String]> {
    static var labels: Self {
        Self(syntax: SettingSyntax(kind: .table, name: "key=value", expected: "KEY=VALUE")) { texts, invalid in
            var labels: [String: String] = [:]
            for text in texts {
                guard let equals = text.firstIndex(of: "="), equals > text.startIndex,
                    // Two labels with a space instead of a comma.
                    !SettingSyntax.trimmed(text[equals...].dropFirst()).contains(/\s[\w.\/-]+=/)
                else {
                    invalid.append(text)
                    continue
                }
                labels[SettingSyntax.trimmed(text[..<equals])] = SettingSyntax.trimmed(text[equals...].dropFirst())
            }
            return labels
        } format: { labels in
            labels.sorted { $0.key < $1.key }.map { "\($0.key)=\($0.value)" }
        }
    }
}
