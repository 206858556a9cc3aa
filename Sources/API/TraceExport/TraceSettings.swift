internal import Foundation
internal import HTTP
package import Telemetry

/// The trace export settings from OpenTelemetry's environment variables.
///
/// As the standard requires, an invalid value is only a warning: the variables may be meant for another program.
package struct TraceSettings: Sendable {
    /// The receiver of spans.
    package struct Collector: Sendable {
        /// Includes the path for HTTP.
        var url: HTTPAddress
        var isGRPC: Bool
        var headers: [String: String] = [:]
        /// The timeout of one request.
        var timeout = Duration.seconds(10)
        /// Paths of PEM files.
        var authority: String?
        var certificate: String?
        var key: String?

        /// The address without credentials.
        package var name: String { url.origin }
    }

    /// Nil when no spans are to be sent.
    package private(set) var collector: Collector?
    package private(set) var sampler = Sampler()
    /// The time for which spans are batched before they are sent.
    package private(set) var delay = Duration.seconds(1)
    /// One warning per ignored variable, naming its valid values.
    package private(set) var warnings: [String] = []
    private let environment: [String: String]

    /// Reads the variables; an empty one counts as unset.
    package init(environment: [String: String]) {
        self.environment = environment.filter { $0.key.hasPrefix("OTEL_") && !$0.value.isEmpty }
        guard self.environment["OTEL_SDK_DISABLED"]?.lowercased() != "true" else { return }
        if let kind = self.environment["OTEL_METRICS_EXPORTER"], kind != "none", kind != "prometheus" {
            warnings.append("OTEL_METRICS_EXPORTER: metrics are not pushed; read them at /metrics of a node's --http")
        }
        collector = readCollector()
        guard collector != nil else { return }
        readSampler()
        delay = milliseconds("OTEL_BSP_SCHEDULE_DELAY") ?? delay
    }

    /// Creates the span queue of this process.
    ///
    /// `OTEL_RESOURCE_ATTRIBUTES` and `OTEL_SERVICE_NAME` override `resource`.
    package func queue(resource: [String: String]) -> SpanQueue {
        var resource = resource.merging(Self.pairs(environment["OTEL_RESOURCE_ATTRIBUTES"])) { $1 }
        resource["service.name"] = environment["OTEL_SERVICE_NAME"] ?? resource["service.name"]
        return SpanQueue(resource: resource, sampler: sampler)
    }

    /// Prefers the variable for traces over the one for all signals.
    private func name(_ suffix: String) -> String {
        let own = "OTEL_EXPORTER_OTLP_TRACES_" + suffix
        return environment[own] == nil ? "OTEL_EXPORTER_OTLP_" + suffix : own
    }

    private func value(_ suffix: String) -> String? { environment[name(suffix)] }

    private mutating func refuse(_ name: String, _ why: String) -> Collector? {
        warnings.append("\(name) \(why); no traces are sent")
        return nil
    }

    private mutating func readCollector() -> Collector? {
        switch environment["OTEL_TRACES_EXPORTER"] {
        case "none": return nil
        case nil: if value("ENDPOINT") == nil { return nil }
        case "otlp": break
        default: return refuse("OTEL_TRACES_EXPORTER", "must be otlp or none")
        }
        // gRPC is buildkitd's default.
        let kind = value("PROTOCOL") ?? "grpc"
        guard kind == "grpc" || kind == "http/protobuf" else {
            return refuse(name("PROTOCOL"), "must be grpc or http/protobuf")
        }
        let isGRPC = kind == "grpc"
        let text = value("ENDPOINT") ?? (isGRPC ? "http://localhost:4317" : "http://localhost:4318")
        let scheme: String = value("INSECURE")?.lowercased() == "true" ? "http" : "https"
        let isBase: Bool = !isGRPC && environment["OTEL_EXPORTER_OTLP_TRACES_ENDPOINT"] == nil
        guard let given = HTTPAddress(text, defaultScheme: scheme), given.isHTTP, given.port != "0",
            let url = isBase ? given.appending(path: "v1/traces") : given
        else { return refuse(name("ENDPOINT"), "must be a URL such as http://collector:4317") }
        var collector = Collector(url: url, isGRPC: isGRPC, headers: Self.pairs(value("HEADERS")))
        collector.timeout = milliseconds(name("TIMEOUT")) ?? collector.timeout
        collector.authority = value("CERTIFICATE")
        collector.certificate = value("CLIENT_CERTIFICATE")
        collector.key = value("CLIENT_KEY")
        if value("COMPRESSION") ?? "none" != "none" {
            warnings.append("\(name("COMPRESSION")) has no effect: spans are sent uncompressed")
        }
        return collector
    }

    private mutating func readSampler() {
        guard let text = environment["OTEL_TRACES_SAMPLER"] else { return }
        let followsParent = text.hasPrefix("parentbased_")
        let shares: [String: Double] = [
            "always_on": 1, "always_off": 0,
            "traceidratio": Double(environment["OTEL_TRACES_SAMPLER_ARG"] ?? "1") ?? -1,
        ]
        guard let share = shares[String(text.trimmingPrefix("parentbased_"))], (0...1).contains(share) else {
            return warnings.append(
                "OTEL_TRACES_SAMPLER must be always_on, always_off or traceidratio with an OTEL_TRACES_SAMPLER_ARG from "
                    + "0 to 1, with or without parentbased_ in front; it has no effect")
        }
        sampler = Sampler(share: share, followsParent: followsParent)
    }

    private mutating func milliseconds(_ name: String) -> Duration? {
        guard let text = environment[name] else { return nil }
        if let number = Int(text), (1...3_600_000).contains(number) { return .milliseconds(number) }
        warnings.append("\(name) must be milliseconds from 1 to 3600000; it has no effect")
        return nil
    }

    /// Parses `KEY=VALUE,KEY=VALUE`, with percent escapes in the values.
    private static func pairs(_ text: String?) -> [String: String] {
        var pairs: [String: String] = [:]
        for pair in text?.split(separator: ",") ?? [] {
            let parts = pair.split(separator: "=", maxSplits: 1).map { $0.trimmingCharacters(in: .whitespaces) }
            if parts.count == 2 { pairs[parts[0]] = parts[1].removingPercentEncoding ?? parts[1] }
        }
        return pairs
    }
}
