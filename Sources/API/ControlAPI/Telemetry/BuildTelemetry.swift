internal import Authorization
internal import ClusterModel
internal import GRPCCore
internal import GRPCTransport
internal import GoFormats
internal import Interfaces
internal import LLB
internal import Logging
internal import OCI
internal import Protos
package import Telemetry

/// The destinations of a server's build metrics and spans.
package struct APITelemetry: Sendable {
    let node: String
    let meters: MetricCounters
    let spans: SpanQueue?

    /// `node` is the node's name; `spans` is nil without a collector.
    package init(node: String = "", meters: MetricCounters = MetricCounters(), spans: SpanQueue? = nil) {
        self.node = node
        self.meters = meters
        self.spans = spans
    }
}

/// Reports each build to operators: an audit record, log lines at its start and end, BuildKit's metrics, and a span.
struct BuildTelemetry: Sendable {
    typealias Request = Moby_Buildkit_V1_SolveRequest

    /// The longest value in a log line.
    private static let valueBytesMax = 1_024
    /// The frontend options that are logged.
    ///
    /// Build arguments are not, because they may hold secrets.
    private static let shownOptions = [
        "target": "target", "filename": "file", "platform": "platform", "context": "context", "vcs:source": "source",
        "vcs:revision": "revision",
    ]
    /// gRPC's codes as Go names them.
    private static let codes = [
        "OK", "Canceled", "Unknown", "InvalidArgument", "DeadlineExceeded", "NotFound", "AlreadyExists",
        "PermissionDenied", "ResourceExhausted", "FailedPrecondition", "Aborted", "OutOfRange", "Unimplemented",
        "Internal", "Unavailable", "DataLoss", "Unauthenticated",
    ]

    let telemetry: APITelemetry
    let cluster: any ClusterView
    let authorizer: ClientAuthorizer
    let logger: Logger

    /// Runs a `Control.Solve` call in the trace context of its build; `body` stores the step counts in its argument.
    func around<Value>(
        _ request: ServerRequest<Request>, _ context: ServerContext, _ listing: BuildListing,
        _ body: (inout StepCounts?) async throws -> Value
    ) async throws -> Value {
        let traceparent = request.metadata[stringValues: "traceparent"].first { _ in true } ?? ""
        var trace = BuildTraceContext(build: request.message.ref, traceparent: traceparent, spans: telemetry.spans)
        var fields = Self.fields(of: request.message)
        fields["client"] = (context.transportSpecific as? CallerConnection)?.caller ?? context.remotePeer
        fields["home"] = telemetry.node
        let caller = try context.client
        let owner = ["identity": caller.verifiedName, "scope": caller.scope(of: request.message).path]
        fields.merge(owner.filter { !$0.value.isEmpty }) { $1 }
        var span = trace.spans.map { Span("moby.buildkit.v1.Control/Solve", kind: .server, below: trace.span, in: $0) }
        trace.span = span?.context ?? trace.span
        span?.attributes = ["build.ref": trace.build, "rpc.system": "grpc"]
        for (name, value) in fields { span?.attributes["peerbuild." + name] = value }
        return try await BuildTraceContext.$current.withValue(trace) {
            if !listing.isListed { log("build began", fields, isProbe: true) }
            listing.whenListed { [trace, fields] in
                BuildTraceContext.$current.withValue(trace) {
                    log("build began", fields, isProbe: false)
                    audit(request.message.ref, of: caller, context)
                }
            }
            let began = ContinuousClock.now
            var steps: StepCounts?
            let result: Result<Value, any Error>
            do { result = .success(try await body(&steps)) } catch { result = .failure(error) }
            var failure: RPCError?
            if case .failure(let error) = result { failure = error as? RPCError ?? ErrorStatus.rpcError(for: error) }
            let duration = began.duration(to: .now)
            span?.end(error: failure?.message)
            let isProbe = !listing.isListed
            if !isProbe { count(failure, steps, duration) }
            fields.merge(Self.fields(failure, steps, duration)) { $1 }
            if let steps, let report = await cluster.report(ofBuild: request.message.ref, for: .unrestricted) {
                fields.merge(Self.places(in: report, failed: failure == nil ? nil : steps.failed)) { $1 }
                fields.merge(Self.usage(in: report)) { $1 }
            }
            if !isProbe { fields["event"] = "build.finished" }
            let verb = failure.map { $0.code == .cancelled ? "was cancelled" : "failed" } ?? "succeeded"
            log("build \(verb)", fields, isProbe: isProbe)
            return try result.get()
        }
    }

    /// Records who has started a build, if the client has an identity.
    private func audit(_ reference: String, of caller: ClientIdentity, _ context: ServerContext) {
        guard caller != .unauthenticatedAdmin else { return }
        authorizer.audit(
            "building", AccessRules.solve, by: caller, from: context.remotePeer,
            target: ClientIdentity.escaped(reference))
    }

    private func log(_ text: String, _ fields: [String: String], isProbe: Bool) {
        logger.log(
            level: isProbe ? .debug : .info, "\(text)",
            metadata: fields.filter { !$0.value.isEmpty }.mapValues {
                .string(BuildTraceContext.line($0, bytesMax: Self.valueBytesMax))
            })
    }

    private func count(_ failure: RPCError?, _ steps: StepCounts?, _ duration: Duration) {
        telemetry.meters.update { meters in
            if let code = failure?.code.rawValue {
                meters.failed.add(duration)
                meters.failures[Self.codes.indices.contains(code) ? Self.codes[code] : "Unknown", default: 0] += 1
            } else {
                meters.succeeded.add(duration)
            }
            guard let steps else { return }
            let kinds = [
                "completed": steps.completed, "cached": steps.cached, "total": steps.total, "warnings": steps.warnings,
            ]
            for (kind, count) in kinds { meters.steps[kind, default: 0] += UInt64(count) }
        }
    }

    /// The log fields for the nodes that ran steps, with counts (`a:3,b:1`), and for the failed step and its node.
    private static func places(in report: BuildReport, failed: VertexProgress?) -> [String: String] {
        var counts: [String: Int] = [:]
        for vertex in report.vertices where vertex.outcome == .executed {
            counts[vertex.node, default: 0] += 1
        }
        var fields = ["nodes": counts.sorted { $0.key < $1.key }.map { "\($0.key):\($0.value)" }.joined(separator: ",")]
        guard let failed else { return fields }
        fields["step"] = URLCredentials.masked(in: failed.name)
        fields["node"] = report.vertices.first { $0.digest == failed.digest.description }?.node
        return fields
    }

    /// The log fields for what a build has used; a step that it only shared counts for the build that ran it.
    private static func usage(in report: BuildReport) -> [String: String] {
        let own = report.vertices.filter { $0.usage?.build == report.reference }
        let usages = own.compactMap(\.usage)
        let sum = usages.reduce(StepUsage()) { $1.adding($0) }
        let text = { (seconds: Double) in "\((seconds * 1_000).rounded() / 1_000)" }
        return [
            "executed": "\(own.count)", "step_seconds": text(sum.seconds), "cpu_seconds": text(sum.cpuSeconds),
            "queued_seconds": text(own.compactMap(\.queuedSeconds).reduce(0, +)),
            "peak_memory_bytes": "\(sum.peakBytes)", "oom_kills": "\(sum.oomKills)",
            "memory_byte_seconds": "\(Int64(min(9e18, usages.reduce(0) { $0 + Double($1.peakBytes) * $1.seconds })))",
            "short_of": sum.shortages.joined(separator: ","),
        ]
    }

    private static func fields(of request: Request) -> [String: String] {
        var fields: [String: String] = [:]
        for (option, name) in shownOptions {
            fields[name] = request.frontendAttrs[option].map(URLCredentials.masked)
        }
        if !request.frontend.isEmpty { fields["frontend"] = request.frontend }
        let outputs = request.exporters.map { exporter in
            exporter.type + (exporter.attrs["name"].map { ":" + $0 } ?? "")
        }
        if !outputs.isEmpty { fields["output"] = outputs.joined(separator: ",") }
        return fields
    }

    private static func fields(_ failure: RPCError?, _ steps: StepCounts?, _ duration: Duration) -> [String: String] {
        var fields = ["seconds": "\((duration / .milliseconds(1)).rounded() / 1_000)"]
        fields["steps"] = steps.map { "\($0.total)" }
        fields["cached"] = steps.map { "\($0.cached)" }
        fields["error"] = failure.map { URLCredentials.masked(in: $0.message) }
        return fields
    }
}

/// OTLP's `TraceService`, which forwards clients' spans to the node's collector.
struct TraceService: RegistrableRPCService {
    let spans: SpanQueue

    func registerMethods<Transport: ServerTransport>(with router: inout RPCRouter<Transport>) {
        router.registerHandler(
            forMethod: MethodDescriptor(fullyQualifiedService: SpanQueue.grpcService, method: SpanQueue.grpcMethod),
            deserializer: RawMessages(), serializer: RawMessages()
        ) { [spans] request, _ in
            spans.forward(try await ServerRequest(stream: request).message)
            return StreamingServerResponse(single: ServerResponse<[UInt8]>(message: []))
        }
    }
}
