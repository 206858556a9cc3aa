"""The parts of scripts/soak monitoring that decode OTLP and query Prometheus."""
import json
import sys
import threading
import time
import urllib.parse
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from http.server import BaseHTTPRequestHandler, HTTPServer


def collect(protocol, port, path):
    """Receives spans with OpenTelemetry's own generated code, and writes one JSON object a line."""
    import grpc
    from opentelemetry.proto.collector.trace.v1 import trace_service_pb2 as messages
    from opentelemetry.proto.collector.trace.v1 import trace_service_pb2_grpc as service

    file, lock = open(path, "a", buffering=1), threading.Lock()

    def keep(request):
        for group in request.resource_spans:
            resource = {pair.key: pair.value.string_value for pair in group.resource.attributes}
            for span in (span for scope in group.scope_spans for span in scope.spans):
                line = {
                    "trace": span.trace_id.hex(), "id": span.span_id.hex(), "parent": span.parent_span_id.hex(),
                    "name": span.name, "start": span.start_time_unix_nano, "end": span.end_time_unix_nano,
                    "by": resource.get("peerbuild.node", resource.get("service.name")),
                }
                with lock:
                    file.write(json.dumps(line) + "\n")

    class Service(service.TraceServiceServicer):
        def Export(self, request, context):
            keep(request)
            return messages.ExportTraceServiceResponse()

    class Handler(BaseHTTPRequestHandler):
        def do_POST(self):
            assert (self.path, self.headers["Content-Type"]) == ("/v1/traces", "application/x-protobuf")
            keep(messages.ExportTraceServiceRequest.FromString(self.rfile.read(int(self.headers["Content-Length"]))))
            self.send_response(200)
            self.end_headers()

        def log_message(self, *_):
            pass

    if protocol != "grpc":
        HTTPServer(("127.0.0.1", int(port)), Handler).serve_forever()
    server = grpc.server(ThreadPoolExecutor(2))
    service.add_TraceServiceServicer_to_server(Service(), server)
    server.add_insecure_port(f"127.0.0.1:{port}")
    server.start()
    server.wait_for_termination()


def wait_until_well(fault):
    """Polls until `fault` reports no problem, for at most a minute."""
    deadline = time.monotonic() + 60
    while text := fault():
        if time.monotonic() > deadline:
            sys.exit(f"observe: {text}")
        time.sleep(0.3)


def trace(path, identity, *nodes):
    """Prints a trace once it is one tree with a client at its root and spans of all nodes."""
    spans = []

    def fault():
        lines = [json.loads(line) for line in open(path) if line.endswith("\n")]
        spans[:] = sorted((span for span in lines if span["trace"] == identity), key=lambda span: span["start"])
        known = {span["id"] for span in spans}
        roots = [span for span in spans if span["parent"] not in known]
        if len(roots) != 1 or roots[0]["by"] in nodes:
            return f"the roots of the trace are {[span['name'] for span in roots]}"
        missing = set(nodes) - {span["by"] for span in spans}
        return missing and f"the trace has no span of {sorted(missing)}"

    def show(parent, depth):
        for span in (span for span in spans if span["parent"] == parent):
            print(f"{(span['end'] - span['start']) / 1e6:7.0f} ms  {span['by']:16} {'  ' * depth}{span['name'][:70]}")
            show(span["id"], depth + 1)

    wait_until_well(fault)
    show("", 0)
    print(f"trace {identity}: {len(spans)} spans of {', '.join(sorted({span['by'] for span in spans}))}")


def query(prometheus, expression):
    url = f"http://{prometheus}/api/v1/query?" + urllib.parse.urlencode({"query": expression})
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    return [series["value"][1] for series in json.load(opener.open(url))["data"]["result"]]


def scraped(prometheus, count):
    def fault():
        try:
            return len(query(prometheus, "peerbuild_node_info")) < int(count) and "Prometheus has not scraped all nodes"
        except OSError as error:
            return f"Prometheus does not answer: {error}"

    wait_until_well(fault)


def dashboard(prometheus, path):
    """Runs each query as Grafana would, with all nodes chosen."""
    values = {"$job": ".*", "$instance": ".*", "$__rate_interval": "5m", "$__range": "1h"}
    for panel in json.load(open(path))["panels"]:
        for target in panel["targets"]:
            expression = target["expr"]
            for name, value in values.items():
                expression = expression.replace(name, value)
            wait_until_well(lambda: not set(query(prometheus, expression)) - {"NaN"} and f"no answer to {expression}")
            print(f"{panel['title']:38}", " ".join(f"{float(value):.3g}" for value in query(prometheus, expression)))


{"collect": collect, "trace": trace, "scraped": scraped, "dashboard": dashboard}[sys.argv[1]](*sys.argv[2:])
