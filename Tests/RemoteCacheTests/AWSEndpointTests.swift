import Testing

@testable import RemoteCache

/// The expected values are those of the endpoint rules of botocore 1.43.11.
@Suite struct AWSEndpointTests {
    /// The region, the variant, and the hosts of S3 and STS.
    private static let regions = """
        us-east-1 plain s3.us-east-1.amazonaws.com sts.us-east-1.amazonaws.com
        us-east-1 fips s3-fips.us-east-1.amazonaws.com sts-fips.us-east-1.amazonaws.com
        us-east-1 dual s3.dualstack.us-east-1.amazonaws.com sts.us-east-1.api.aws
        us-east-1 fips+dual s3-fips.dualstack.us-east-1.amazonaws.com sts-fips.us-east-1.api.aws
        cn-north-1 plain s3.cn-north-1.amazonaws.com.cn sts.cn-north-1.amazonaws.com.cn
        cn-north-1 dual s3.dualstack.cn-north-1.amazonaws.com.cn sts.cn-north-1.api.amazonwebservices.com.cn
        us-gov-west-1 plain s3.us-gov-west-1.amazonaws.com sts.us-gov-west-1.amazonaws.com
        us-gov-west-1 fips s3-fips.us-gov-west-1.amazonaws.com sts.us-gov-west-1.amazonaws.com
        us-gov-west-1 dual s3.dualstack.us-gov-west-1.amazonaws.com sts.us-gov-west-1.api.aws
        us-gov-west-1 fips+dual s3-fips.dualstack.us-gov-west-1.amazonaws.com sts-fips.us-gov-west-1.api.aws
        us-iso-east-1 plain s3.us-iso-east-1.c2s.ic.gov sts.us-iso-east-1.c2s.ic.gov
        us-iso-east-1 dual s3.dualstack.us-iso-east-1.c2s.ic.gov sts.us-iso-east-1.api.aws.ic.gov
        us-isob-east-1 plain s3.us-isob-east-1.sc2s.sgov.gov sts.us-isob-east-1.sc2s.sgov.gov
        us-isob-east-1 dual s3.dualstack.us-isob-east-1.sc2s.sgov.gov sts.us-isob-east-1.api.aws.scloud
        eu-isoe-west-1 plain s3.eu-isoe-west-1.cloud.adc-e.uk sts.eu-isoe-west-1.cloud.adc-e.uk
        eu-isoe-west-1 dual s3.dualstack.eu-isoe-west-1.cloud.adc-e.uk sts.eu-isoe-west-1.api.cloud-aws.adc-e.uk
        us-isof-south-1 plain s3.us-isof-south-1.csp.hci.ic.gov sts.us-isof-south-1.csp.hci.ic.gov
        us-isof-south-1 dual s3.dualstack.us-isof-south-1.csp.hci.ic.gov sts.us-isof-south-1.api.aws.hci.ic.gov
        eusc-de-east-1 plain s3.eusc-de-east-1.amazonaws.eu sts.eusc-de-east-1.amazonaws.eu
        eusc-de-east-1 dual s3.dualstack.eusc-de-east-1.amazonaws.eu sts.eusc-de-east-1.api.amazonwebservices.eu
        """

    /// The bucket, the endpoint and the URL.
    private static let buckets = """
        a.b.c amazon https://s3.us-east-1.amazonaws.com/a.b.c
        a.b.c https://h.example https://h.example/a.b.c
        a.b.c http://h.example:9000/p http://a.b.c.h.example:9000/p
        My_Bucket amazon https://s3.us-east-1.amazonaws.com/My_Bucket
        My_Bucket http://h.example:9000/p http://h.example:9000/p/My_Bucket
        ab amazon https://s3.us-east-1.amazonaws.com/ab
        ab http://h.example:9000/p http://h.example:9000/p/ab
        abc- amazon https://s3.us-east-1.amazonaws.com/abc-
        abc- http://h.example:9000/p http://h.example:9000/p/abc-
        Abc amazon https://s3.us-east-1.amazonaws.com/Abc
        Abc http://h.example:9000/p http://h.example:9000/p/Abc
        1.2.3.4 amazon https://s3.us-east-1.amazonaws.com/1.2.3.4
        1.2.3.4 http://h.example:9000/p http://h.example:9000/p/1.2.3.4
        a..b amazon https://s3.us-east-1.amazonaws.com/a..b
        a..b http://h.example:9000/p http://h.example:9000/p/a..b
        abc amazon https://abc.s3.us-east-1.amazonaws.com
        abc https://h.example https://abc.h.example
        abc http://h.example:9000/p http://abc.h.example:9000/p
        abc http://127.0.0.1:9000 http://127.0.0.1:9000/abc
        abc http://[::1]:9000 http://[::1]:9000/abc
        """

    private static func rows(_ table: String) -> [[String]] {
        table.split(separator: "\n").map { $0.split(separator: " ").map(String.init) }
    }

    private func url(_ attributes: [String: String], _ environment: [String: String] = [:]) throws -> String {
        let origin = try S3Options(
            RemoteCacheAttributes(values: attributes), environment: environment.merging(["HOME": "/nowhere"]) { $1 }
        ).origin
        return origin.scheme + origin.host + origin.path
    }

    @Test func `the region and the settings select the hosts`() throws {
        for row in Self.rows(Self.regions) {
            let environment = [
                "AWS_USE_FIPS_ENDPOINT": "\(row[1].hasPrefix("fips"))",
                "AWS_USE_DUALSTACK_ENDPOINT": "\(row[1].hasSuffix("dual"))",
            ]
            #expect(try url(["bucket": "abc", "region": row[0]], environment) == "https://abc." + row[2])
            #expect(AWSEndpoints(AWSSettings(variables: environment)).sts(in: row[0]) == row[3])
        }
    }

    @Test func `a bucket goes in the path if it cannot go in the host name`() throws {
        for row in Self.rows(Self.buckets) {
            let endpoint = row[1] == "amazon" ? "" : row[1]
            #expect(try url(["bucket": row[0], "region": "us-east-1", "endpoint_url": endpoint]) == row[2])
        }
    }

    @Test(arguments: ["cn-north-1", "example.com/"]) func `a region without an endpoint is refused`(region: String) {
        #expect(throws: CacheOptionError.self) {
            try url(["bucket": "abc", "region": region], ["AWS_USE_FIPS_ENDPOINT": "true"])
        }
    }
}
