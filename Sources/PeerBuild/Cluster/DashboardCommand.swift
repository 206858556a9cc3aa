internal import ArgumentParser
internal import Client
internal import Foundation
internal import GoFormats
internal import Protos

/// `peerbuild dashboard`.
struct DashboardCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "dashboard", abstract: "Print a short-lived link that opens the dashboard in a browser",
        discussion: "Anyone with the link sees the builds of its scope, and can change nothing.")

    @OptionGroup var selection: ImageCommand.Selection
    @Option(help: ArgumentHelp("Lifetime of the link, at most 24h", valueName: "duration"))
    var ttl = "1h"
    @Option(help: "Base URL at which the browser reaches a node (default: the node's --page-url or own address)")
    var url: String?

    func validate() throws {
        guard let url else { return }
        guard url.hasPrefix("https://") || url.hasPrefix("http://"), !url.contains("#"), !url.contains("?") else {
            throw ValidationError("--url: \"\(url)\" must be a URL without a query, such as https://localhost:7980")
        }
    }

    func run() async throws {
        var request = try Peerbuild_V1_IssueTokenRequest(scope: selection.scope, ttl: ttl)
        request.dashboard = true
        let issued = try await selection.node.call("dashboard") { [request] in
            try await $0.cluster.issueToken(request, options: $1)
        }
        let base = url ?? issued.dashboardURL
        guard !base.isEmpty else {
            throw CommandError(
                "the node knows no address at which a browser can reach its dashboard; start the nodes with "
                    + "--http 0.0.0.0:7980, and behind a load balancer with --page-url (dashboard.url in the Helm chart); "
                    + "or forward a node's HTTP port and name it with --url")
        }
        let page = base.hasSuffix("/") ? base : base + "/"
        if !issued.required, issued.scope != "/" {
            Terminal.printError(
                "warning: the node requires no client certificates, so \(page) shows all scopes to its other clients")
        }
        // Browsers send the fragment neither in requests nor as the referrer, so no server or proxy logs it.
        let token = issued.token.addingPercentEncoding(withAllowedCharacters: .alphanumerics.union(["_"])) ?? ""
        Terminal.printResult("\(page)#token=\(token)")
        Terminal.printError(
            "The link shows \(issued.scope == "/" ? "all builds" : "the builds of scope " + issued.scope) until "
                + Timestamp(seconds: issued.expires).rfc3339
                + (issued.shortened ? ", when the client's certificate expires." : "."))
    }
}
