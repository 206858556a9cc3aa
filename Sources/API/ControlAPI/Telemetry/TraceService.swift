internal import GRPCCore
internal import GRPCTransport
internal import Telemetry

/// OTLP's `TraceService`: clients hand their own spans to the node, which passes them on to its collector.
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
