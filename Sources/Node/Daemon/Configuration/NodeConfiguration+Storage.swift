internal import Bucket
internal import ClusterModel
package import GarbageCollection
internal import History
internal import Interfaces

/// The settings of what a node stores: the cache, its scrub, the build history and saved images.
extension NodeConfiguration {
    static let cacheSettings: [NodeSetting] = [
        Setting(
            \.cacheTTL, .duration(), .flag("cache-ttl"), key: "steps.cache-ttl",
            help: "Run a step again if its cached result is older than this, or 0 for no limit"),
        Setting(
            \.disk.collects, .boolean, .variable("PEERBUILD_GC"), key: "worker.oci.gc",
            help: "Apply the garbage collection policies; if false, only the hard limit is enforced"),
        Setting(
            \.disk.maximum, .optional(.diskSpace), .flag("cache-max"), key: "worker.oci.maxUsedSpace",
            help: "Maximum disk space of the cache, such as 20GB or 60%",
            default: "80%, at most 100 GB, if no --cache-* limit is set"),
        Setting(
            \.disk.reserved, .optional(.diskSpace), .flag("cache-reserved"), key: "worker.oci.reservedSpace",
            aliases: ["worker.oci.gckeepstorage"], help: "Amount of cache that garbage collection always keeps",
            default: "10%, at most 10 GB, if no --cache-* limit is set"),
        Setting(
            \.disk.minimumFree, .optional(.diskSpace), .flag("cache-min-free"), key: "worker.oci.minFreeSpace",
            help: "Disk space that garbage collection keeps free", default: "20% if no --cache-* limit is set"),
        Setting(
            \.disk.copiesMin, .integer(1...8), .flag("min-copies"), key: "cluster.min-copies",
            help: "Number of nodes that store the result of each expensive step"),
        Setting(
            \.disk.replicatedCostMin,
            SettingType.duration(max: day).map {
                $0 / .seconds(1)
            } back: {
                .seconds($0)
            },
            .flag("min-copies-cost"), key: "cluster.min-copies-cost",
            help: "Run time from which a step counts as expensive for --min-copies"),
    ]

    /// The background verification of stored layers and blobs.
    package struct Scrub: Sendable {
        package var bytesPerSecond: Int64 = 16_000_000
        package var interval = day

        static let settings: [NodeSetting] = [
            Setting(
                \.scrub.bytesPerSecond, .size(), .flag("scrub-rate"), key: "scrub.rate",
                help: "Maximum bytes per second that the background scrub reads, or 0 to disable it"),
            Setting(
                \.scrub.interval, .duration(min: .seconds(1)), .flag("scrub-interval"), key: "scrub.interval",
                help: "Time after which the scrub verifies the same data again"),
        ]
    }

    static let historySettings: [NodeSetting] = [
        Setting(
            \.history.age, .duration(max: historyAgeMax), .variable("PEERBUILD_HISTORY_MAX_AGE"),
            key: "history.maxAge", help: "Age after which an unpinned build record is deleted"),
        Setting(
            \.history.count, .integer(historyEntriesRange), .variable("PEERBUILD_HISTORY_MAX_ENTRIES"),
            key: "history.maxEntries", help: "Number of the newest build records that are kept regardless of their age"),
    ]

    static let savedImageSettings: [NodeSetting] = [
        Setting(
            \.savedImages.registryNames, .list(.registryHost), .flag("registry-name"),
            key: "saved-images.registry-names",
            help: "Save images that are pushed to this registry host in the cluster, and upload nothing"),
        Setting(
            \.savedImages.ttl, savedImageTTL, .flag("saved-image-ttl"), key: "saved-images.ttl",
            help: "Time after which a saved image expires"),
        Setting(
            \.savedImages.quota, .optional(.size()), .flag("saved-image-quota"), key: "saved-images.quota",
            help: "Total size of the cluster's saved images, of which two nodes keep a copy each; 0 refuses saves",
            default: "an eighth of the members' total cache; a quarter on one node"),
    ]
    static let bucketSettings: [NodeSetting] = [
        Setting(
            \.bucket.url,
            .optional(
                .string("url", "s3://BUCKET/PREFIX, with letters, digits or any of -_. in each name") {
                    BucketSettings.location($0) != nil
                }),
            .flag("cache-bucket"), key: "cache-bucket.url",
            help: "Keep the cache in an S3 bucket too, such as s3://builds/cache"),
        Setting(
            \.bucket.keyFile, .optional(.path), .flag("cache-bucket-key-file"), key: "cache-bucket.key-file",
            help: "Path to the bucket's key from `peerbuild keygen` (mode 0600)",
            default: "the key in \(BucketSettings.keyVariable)"),
        Setting(
            \.bucket.endpoint, .optional(.baseURL), .flag("cache-bucket-endpoint"), key: "cache-bucket.endpoint",
            help: "URL of an S3-compatible server", default: "AWS_ENDPOINT_URL_S3, AWS_ENDPOINT_URL, or Amazon S3"),
        Setting(
            \.bucket.region, .optional(.string()), .flag("cache-bucket-region"), key: "cache-bucket.region",
            help: "Region of the bucket", default: "AWS_REGION, that of the AWS profile, or us-east-1"),
        Setting(
            \.bucket.isReadOnly, .boolean, .flag("cache-bucket-read-only"), key: "cache-bucket.read-only",
            help: "Never write to the bucket"),
        Setting(
            \.bucket.bytesMax, .size(min: 1 << 20), .flag("cache-bucket-max-size"), key: "cache-bucket.max-size",
            help: "Size above which the least recently used data is deleted from the bucket"),
        Setting(
            \.bucket.ageMax, savedImageTTL, .flag("cache-bucket-max-age"), key: "cache-bucket.max-age",
            help: "Time without use after which data is deleted from the bucket"),
        Setting(
            \.bucket.syncInterval, .duration(min: .milliseconds(100), max: day), .flag("cache-bucket-sync-interval"),
            key: "cache-bucket.sync-interval",
            help: "Interval at which the node reads what others have added to or removed from the bucket"),
        Setting(
            \.bucket.stalenessMax, .duration(min: .seconds(1), max: day), .flag("cache-bucket-max-staleness"),
            key: "cache-bucket.max-staleness",
            help: "Use nothing from the bucket if its removals were not read for this long"),
        Setting(
            \.bucket.exitTimeout, .duration(max: day), .flag("cache-bucket-exit-timeout"),
            key: "cache-bucket.exit-timeout",
            help: "Time for the last upload of a node that stops without a drain, such as an embedded one"),
    ]

    static var savedImageTTL: SettingType<Duration> { .duration(min: .seconds(1), max: day * 3_650) }

    /// The keys of a `[[worker.oci.gcpolicy]]` table.
    package static let gcPolicySettings: [Setting<DiskLimits.Policy>] = [
        Setting(\.includesAll, .boolean, .file, key: "all", help: "Also evict shared and internal records"),
        Setting(
            \.filters, .list(.string()), .file, key: "filters",
            help: "Evict only records that match one of these filters, such as type==source.local"),
        Setting(
            \.keepDuration,
            SettingType.duration().map {
                $0.nanoseconds
            } back: {
                .nanoseconds($0)
            },
            .file, key: "keepDuration", help: "Keep records that were used within this time"),
        Setting(
            \.reserved, .optional(.diskSpace), .file, key: "reservedSpace", aliases: ["keepBytes"],
            help: "Amount of cache that the policy always keeps"),
        Setting(
            \.maximum, .optional(.diskSpace), .file, key: "maxUsedSpace", help: "Evict until the cache has this size"),
        Setting(
            \.minimumFree, .optional(.diskSpace), .file, key: "minFreeSpace",
            help: "Evict until the disk has this much free space"),
    ]
}
