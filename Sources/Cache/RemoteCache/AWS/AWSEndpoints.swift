/// The host names of Amazon's services, by the endpoint rules of the AWS SDKs.
struct AWSEndpoints: Sendable, Hashable {
    /// The regions outside the main partition, with their domains for IPv4 and for both IP versions.
    private static let partitions: [(prefix: String, domain: String, dualStackDomain: String)] = [
        ("cn-", "amazonaws.com.cn", "api.amazonwebservices.com.cn"),
        ("eusc-", "amazonaws.eu", "api.amazonwebservices.eu"),
        ("us-iso-", "c2s.ic.gov", "api.aws.ic.gov"),
        ("us-isob-", "sc2s.sgov.gov", "api.aws.scloud"),
        ("eu-isoe-", "cloud.adc-e.uk", "api.cloud-aws.adc-e.uk"),
        ("us-isof-", "csp.hci.ic.gov", "api.aws.hci.ic.gov"),
    ]
    /// The region of global endpoints.
    static let defaultRegion: String = "us-east-1"

    let usesFIPS: Bool
    let usesDualStack: Bool

    init(_ settings: AWSSettings) {
        usesFIPS = settings.isTrue("use_fips_endpoint")
        usesDualStack = settings.isTrue("use_dualstack_endpoint")
    }

    func s3(in region: String) -> String {
        "s3\(usesFIPS ? "-fips" : "")\(usesDualStack ? ".dualstack" : "").\(region).\(Self.domains(of: region).plain)"
    }

    /// Without a region, this is the global endpoint, which has neither FIPS nor IPv6.
    func sts(in region: String?) -> String {
        guard region != nil || usesFIPS || usesDualStack else { return "sts.amazonaws.com" }
        let region: String = region ?? Self.defaultRegion
        let domains: (plain: String, dualStack: String) = Self.domains(of: region)
        // GovCloud's ordinary endpoint is its FIPS endpoint.
        let hasSuffix: Bool = usesFIPS && (usesDualStack || !region.hasPrefix("us-gov-"))
        return "sts\(hasSuffix ? "-fips" : "").\(region).\(usesDualStack ? domains.dualStack : domains.plain)"
    }

    /// Throws if Amazon S3 can have no endpoint in a region.
    func check(region: String) throws(CacheOptionError) {
        guard Self.isLabel(region.lowercased()[...]) else {
            throw .value(name: "region", value: region, remedy: "use the name of a region, such as us-east-1")
        }
        if usesFIPS, region.hasPrefix("cn-") {
            throw .value(name: "region", value: region, remedy: "China has no FIPS endpoints; unset use_fips_endpoint")
        }
    }

    /// Whether a bucket's name can precede the host name of a server.
    ///
    /// A wildcard certificate does not cover names with dots.
    static func fitsHostName(_ bucket: String, usesTLS: Bool) -> Bool {
        let labels: [Substring] = bucket.split(separator: ".", omittingEmptySubsequences: false)
        return (3...63).contains(bucket.count) && labels.allSatisfy(isLabel) && !isAddress(bucket)
            && (labels.count == 1 || !usesTLS)
    }

    /// Whether the host of a URL is an IP address.
    static func isAddress(_ host: String) -> Bool {
        let labels: [Substring] = host.split(separator: ".")
        return host.hasPrefix("[") || labels.count == 4 && labels.allSatisfy { $0.allSatisfy(\.isNumber) }
    }

    private static func isLabel(_ text: Substring) -> Bool {
        !text.isEmpty && text.first != "-" && text.last != "-"
            && text.allSatisfy { $0.isASCII && ($0.isLowercase || $0.isNumber || $0 == "-") }
    }

    private static func domains(of region: String) -> (plain: String, dualStack: String) {
        for partition in partitions where region.hasPrefix(partition.prefix) {
            return (partition.domain, partition.dualStackDomain)
        }
        return ("amazonaws.com", "api.aws")
    }
}
