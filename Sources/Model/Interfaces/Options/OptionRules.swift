internal import ClusterModel

/// The rule for each field and attribute that a client or a frontend can send with a build.
///
/// Whatever is not listed here is dropped from the builds of a scope. `OptionCheck` applies the rules, and
/// docs/dev/decisions/013-options-and-visibility.md gives the reasons.
package enum OptionRules {
    /// The most mounts, exporters, caches or policy rules in one list; each costs the node far more than its bytes.
    package static let entriesMax = 1_024

    /// The rules by the full name of a message, and then by field number.
    package static let fields: [String: [Int: (name: String, rule: OptionRule)]] = (llb + control + gateway)
        .reduce(into: [:]) { table, row in
            for field in row.fields.split(whereSeparator: \.isWhitespace) {
                let parts = field.split(separator: "=")
                guard let number = Int(parts[parts.count - 1]) else { preconditionFailure("\(field) has no number") }
                table[row.message, default: [:]][number] = (String(parts[0]), row.rule)
            }
        }

    /// Returns the rule of an attribute; nil if it has none.
    package static func rule(of name: String, _ kind: OptionRule.AttributeKind) -> OptionRule? {
        let rules = attributeRules[kind] ?? [:]
        return rules[name]
            ?? rules.first { $0.key.hasSuffix("*") && name.utf8.starts(with: $0.key.utf8.dropLast()) }?
            .value
    }

    /// Fields as `NAME=NUMBER`; those of a nested message have their own rows.
    private typealias Row = (message: String, rule: OptionRule, fields: String)

    /// The default of `cpu.shares`; more takes CPU time from the steps of other builds.
    private static let cpuSharesMax: UInt64 = 1_024
    /// The resource limits that a step's cgroup bounds; `nice`, `rtprio`, `msgqueue` and `sigpending` are not.
    private static let boundedUlimits: Set<String> = [
        "core", "cpu", "data", "fsize", "locks", "memlock", "nofile", "nproc", "rss", "rttime", "stack",
    ]
    /// Exempts `NetMode.NONE`; the default mode is not sent.
    private static let network = OptionRule.entitlement(.networkHost) { $0 == "2" }

    private static let llb: [Row] = [
        ("pb.Definition", .harmless, "def=1 metadata=2 Source=3"),
        ("pb.Op", .list, "inputs=1"),
        ("pb.Op", .harmless, "source=3 file=4 build=5 merge=6 diff=7 passthrough=8"),
        ("pb.Op", .bounded(.scheduling), "exec=2 platform=10 constraints=11"),
        ("pb.Input", .harmless, "digest=1 index=2"),
        ("pb.Platform", .harmless, "Architecture=1 OS=2 Variant=3 OSVersion=4 OSFeatures=5"),
        ("pb.WorkerConstraints", .bounded(.scheduling), "filter=1"),

        ("pb.ExecOp", .harmless, "meta=1 secretenv=5"),
        ("pb.ExecOp", .list, "mounts=2"),
        ("pb.ExecOp", network, "network=3"),
        ("pb.ExecOp", .entitlement(.securityInsecure), "security=4"),
        ("pb.ExecOp", .entitlement(.device), "cdiDevices=6"),
        ("pb.ExecOp", .bounded(.egress), "peerbuild_proxy=32001"),
        ("pb.Meta", .harmless, "args=1 env=2 cwd=3 user=4 hostname=7 ulimit=9"),
        ("pb.Meta", .harmless, "removeMountStubsRecursive=11 validExitCodes=12"),
        ("pb.Meta", .bounded(.egress), "proxy_env=5 extraHosts=6"),
        ("pb.Meta", .entitlement(.hostResources), "cgroupParent=10"),
        ("pb.ProxyEnv", .bounded(.egress), "http_proxy=1 https_proxy=2 ftp_proxy=3 no_proxy=4 all_proxy=5"),
        ("pb.HostIP", .bounded(.egress), "Host=1 IP=2"),
        ("pb.Ulimit", .entitlement(.hostResources) { boundedUlimits.contains($0) }, "Name=1"),
        ("pb.Ulimit", .bounded(.cgroup), "Soft=2 Hard=3"),
        ("pb.SecretEnv", .harmless, "ID=1 name=2 optional=3"),
        ("pb.CDIDevice", .entitlement(.device), "name=1 optional=2"),

        ("pb.Mount", .harmless, "input=1 selector=2 dest=3 output=4 mountType=6 secretOpt=21 SSHOpt=22"),
        ("pb.Mount", .harmless, "contentCache=24"),
        ("pb.Mount", .bounded(.disk), "readonly=5 cacheOpt=20"),
        ("pb.Mount", .bounded(.cgroup), "TmpfsOpt=19"),
        ("pb.Mount", .bounded(.access), "resultID=23"),
        ("pb.TmpfsOpt", .bounded(.cgroup), "size=1"),
        ("pb.CacheOpt", .bounded(.access), "ID=1 sharing=2"),
        ("pb.SecretOpt", .harmless, "ID=1 uid=2 gid=3 mode=4 optional=5"),
        ("pb.SSHOpt", .harmless, "ID=1 uid=2 gid=3 mode=4 optional=5"),

        ("pb.OpMetadata", .harmless, "description=2 export_cache=4 caps=5 progress_group=6 linux_resources=7"),
        ("pb.OpMetadata", .bounded(.access), "ignore_cache=1"),
        ("pb.ExportCache", .harmless, "Value=1"),
        ("pb.ProgressGroup", .harmless, "id=1 name=2 weak=3"),
        ("pb.LinuxResources", .bounded(.cgroup), "memory=1 memorySwap=2 cpuPeriod=4 cpuQuota=5 cpusetCpus=6"),
        ("pb.LinuxResources", .entitlement(.hostResources) { UInt64($0) ?? .max <= cpuSharesMax }, "cpuShares=3"),
        // When one memory node is full, the kernel kills any step that uses it.
        ("pb.LinuxResources", .entitlement(.hostResources), "cpusetMems=7"),

        ("pb.SourceOp", .bounded(.egress), "identifier=1"),
        ("pb.SourceOp", .attributes(.source), "attrs=2"),
        // `OperationValidator` refuses nested builds.
        ("pb.BuildOp", .harmless, "builder=1 inputs=2 def=3 attrs=4"),
        ("pb.BuildInput", .harmless, "input=1"),
        ("pb.MergeOp", .list, "inputs=1"),
        ("pb.MergeInput", .harmless, "input=1"),
        ("pb.DiffOp", .bounded(.disk), "lower=1 upper=2"),
        ("pb.LowerDiffInput", .harmless, "input=1"),
        ("pb.UpperDiffInput", .harmless, "input=1"),
        ("pb.PassthroughOp", .harmless, "id=1"),
        ("pb.PassthroughOp", .list, "outputs=2"),

        ("pb.FileOp", .list, "actions=2"),
        ("pb.FileAction", .harmless, "input=1 secondaryInput=2 output=3 mkdir=6 rm=7 symlink=8"),
        ("pb.FileAction", .bounded(.disk), "copy=4 mkfile=5"),
        ("pb.FileActionCopy", .harmless, "src=1 dest=2 owner=3 mode=4 followSymlink=5 dirCopyContents=6"),
        ("pb.FileActionCopy", .harmless, "createDestPath=8 allowWildcard=9 allowEmptyWildcard=10 timestamp=11"),
        ("pb.FileActionCopy", .harmless, "include_patterns=12 exclude_patterns=13 alwaysReplaceExistingDestPaths=14"),
        ("pb.FileActionCopy", .harmless, "modeStr=15 required_paths=16"),
        ("pb.FileActionCopy", .bounded(.disk), "attemptUnpackDockerCompatibility=7"),
        ("pb.FileActionMkFile", .harmless, "path=1 mode=2 data=3 owner=4 timestamp=5"),
        ("pb.FileActionMkDir", .harmless, "path=1 mode=2 makeParents=3 owner=4 timestamp=5"),
        ("pb.FileActionSymlink", .harmless, "oldpath=1 newpath=2 owner=3 timestamp=4"),
        ("pb.FileActionRm", .harmless, "path=1 allowNotFound=2 allowWildcard=3"),
        ("pb.ChownOpt", .harmless, "user=1 group=2"),
        ("pb.UserOpt", .harmless, "byName=1 byID=2"),
        ("pb.NamedUserOpt", .harmless, "name=1 input=2"),

        ("pb.Source", .harmless, "locations=1 infos=2"),
        ("pb.SourceInfo", .harmless, "filename=1 data=2 definition=3 language=4"),
        ("pb.Locations", .harmless, "locations=1"),
        ("pb.Location", .harmless, "sourceIndex=1 ranges=2"),
        ("pb.Range", .harmless, "start=1 end=2"),
        ("pb.Position", .harmless, "line=1 character=2"),
    ]

    private static let control: [Row] =
        rows(
            in: "moby.buildkit.v1",
            [
                ("SolveRequest", .harmless, "Definition=2 Cache=8 FrontendInputs=10 SourcePolicy=12"),
                ("SolveRequest", .harmless, "CompatibilityVersion=16"),
                ("SolveRequest", .bounded(.access), "Ref=1 Session=5 SourcePolicySession=15"),
                ("SolveRequest", .bounded(.scheduling), "Frontend=6"),
                ("SolveRequest", .bounded(.entitlements), "Entitlements=9"),
                ("SolveRequest", .bounded(.listing), "ExporterDeprecated=3 Internal=11 EnableSessionExporter=14"),
                ("SolveRequest", .bounded(.egress), "ProxyNetwork=17"),
                ("SolveRequest", .list, "Exporters=13"),
                ("SolveRequest", .attributes(.exporter), "ExporterAttrsDeprecated=4"),
                ("SolveRequest", .attributes(.frontend), "FrontendAttrs=7"),
                ("Exporter", .bounded(.listing), "Type=1"),
                ("Exporter", .attributes(.exporter), "Attrs=2"),
                ("CacheOptions", .harmless, "ExportRefDeprecated=1 ImportRefsDeprecated=2"),
                ("CacheOptions", .attributes(.cache), "ExportAttrsDeprecated=3"),
                ("CacheOptions", .list, "Exports=4 Imports=5"),
                ("CacheOptionsEntry", .bounded(.egress), "Type=1"),
                ("CacheOptionsEntry", .attributes(.cache), "Attrs=2"),
            ])
        // A source is checked again after a policy has converted it.
        + rows(
            in: "moby.buildkit.v1.sourcepolicy",
            [
                ("Policy", .harmless, "version=1"),
                ("Policy", .list, "rules=2"),
                ("Rule", .harmless, "action=1 selector=2 updates=3"),
                ("Selector", .harmless, "identifier=1 match_type=2"),
                ("Selector", .list, "constraints=3"),
                ("AttrConstraint", .harmless, "key=1 value=2 condition=3"),
                ("Update", .bounded(.egress), "identifier=1"),
                ("Update", .attributes(.source), "attrs=2"),
            ])

    private static let gateway: [Row] =
        rows(
            in: "moby.buildkit.v1.frontend",
            [
                ("SolveRequest", .harmless, "Definition=1 allowResultReturn=5 allowResultArrayRef=6 Final=10"),
                ("SolveRequest", .harmless, "ExporterAttr=11 FrontendInputs=13"),
                ("SolveRequest", .bounded(.scheduling), "Frontend=2 Evaluate=14"),
                ("SolveRequest", .attributes(.frontend), "FrontendOpt=3"),
                ("SolveRequest", .list, "CacheImports=12 SourcePolicies=15"),
                ("CacheOptionsEntry", .bounded(.egress), "Type=1"),
                ("CacheOptionsEntry", .attributes(.cache), "Attrs=2"),
                ("EvaluateRequest", .bounded(.access), "Ref=1"),
                ("WarnRequest", .harmless, "digest=1 level=2 short=3 detail=4 url=5 info=6 ranges=7"),

                ("ResolveImageConfigRequest", .harmless, "Platform=2 ResolveMode=3 LogName=4 ResolverType=5"),
                ("ResolveImageConfigRequest", .bounded(.egress), "Ref=1"),
                ("ResolveImageConfigRequest", .bounded(.access), "SessionID=6 StoreID=7"),
                ("ResolveImageConfigRequest", .list, "SourcePolicies=8"),
                ("ResolveSourceMetaRequest", .harmless, "Source=1 Platform=2 LogName=3 ResolveMode=4 Git=5 Image=6"),
                ("ResolveSourceMetaRequest", .harmless, "HTTP=7"),
                ("ResolveSourceMetaRequest", .list, "SourcePolicies=8"),
                ("ResolveSourceImageRequest", .harmless, "NoConfig=1 AttestationChain=2 ResolveAttestations=3"),
                ("ResolveSourceGitRequest", .harmless, "ReturnObject=1"),
                ("ResolveSourceHTTPRequest", .harmless, "ChecksumRequest=1"),
                ("ChecksumRequest", .harmless, "Algo=1 Suffix=2"),

                ("ReadFileRequest", .bounded(.access), "Ref=1 FilePath=2 Range=3 MountIndex=4"),
                ("FileRange", .harmless, "Offset=1 Length=2"),
                ("ReadDirRequest", .bounded(.access), "Ref=1 DirPath=2 IncludePattern=3 MountIndex=4"),
                ("StatFileRequest", .bounded(.access), "Ref=1 Path=2 MountIndex=3"),

                ("NewContainerRequest", .harmless, "ContainerID=1 platform=4 constraints=5 hostname=7"),
                ("NewContainerRequest", .list, "Mounts=2"),
                ("NewContainerRequest", network, "Network=3"),
                ("NewContainerRequest", .bounded(.egress), "extraHosts=6"),
                ("ReleaseContainerRequest", .harmless, "ContainerID=1"),
                ("ExecMessage", .harmless, "ProcessID=1 File=3 Resize=4 Started=5 Exit=6 Done=7 Signal=8"),
                ("ExecMessage", .bounded(.cgroup), "Init=2"),
                ("InitMessage", .harmless, "ContainerID=1 Meta=2 Fds=3 Tty=4 secretenv=6"),
                ("InitMessage", .entitlement(.securityInsecure), "Security=5"),
                ("FdMessage", .harmless, "Fd=1 EOF=2 Data=3"),
                ("ResizeMessage", .harmless, "Rows=1 Cols=2"),
                ("SignalMessage", .harmless, "Name=1"),
                ("ExitMessage", .harmless, "Code=1 Error=2"),

                ("ReturnRequest", .harmless, "result=1 error=2"),
                ("Result", .harmless, "refDeprecated=1 refsDeprecated=2 ref=3 refs=4 metadata=10 attestations=12"),
                ("RefMapDeprecated", .bounded(.access), "refs=1"),
                ("RefMap", .harmless, "refs=1"),
                ("Ref", .bounded(.access), "id=1 def=2"),
                ("Attestations", .harmless, "attestation=1"),
                ("Attestation", .harmless, "kind=1 metadata=2 ref=3 path=4 inTotoPredicateType=5 inTotoSubjects=6"),
                ("InTotoSubject", .harmless, "kind=1 digest=2 name=3"),
            ])
        + rows(
            in: "google",
            [
                ("rpc.Status", .harmless, "code=1 message=2 details=3"),
                ("protobuf.Any", .harmless, "type_url=1 value=2"),
            ])

    private static func rows(in package: String, _ rows: [Row]) -> [Row] {
        rows.map { ("\(package).\($0.message)", $0.rule, $0.fields) }
    }

    /// A name that ends in `*` is a prefix.
    private static let attributes: [(kind: OptionRule.AttributeKind, rule: OptionRule, names: String)] = [
        (.source, .harmless, "image.resolvemode image.recordtype image.layerlimit image.checksum oci.layerlimit"),
        (.source, .harmless, "local.includepattern local.excludepatterns local.followpaths local.differ"),
        (.source, .harmless, "local.metadatatransfer local.metadatatransferexclude"),
        (.source, .bounded(.access), "local.session local.unique local.sharedkeyhint oci.session oci.store"),
        (.source, .harmless, "http.checksum http.filename http.perm http.uid http.gid http.authheadersecret"),
        (.source, .harmless, "http.header.* http.sig.pubkey http.sig.signature"),
        (.source, .harmless, "git.keepgitdir git.authheadersecret git.authtokensecret git.knownsshhosts"),
        (.source, .harmless, "git.mountsshsock git.checksum git.skipsubmodules git.mtime git.fetchbycommit"),
        (.source, .harmless, "git.checkoutbundle git.sig.pubkey git.sig.rejectexpired git.sig.requiresignedtag"),
        (.source, .harmless, "git.sig.ignoresignedtag git.advice git.debugcommands"),
        (.source, .bounded(.egress), "git.fullurl git.bundle"),

        (.exporter, .bounded(.egress), "name push push-by-digest registry.insecure delta"),
        (.exporter, .bounded(.disk), "save compression compression-level force-compression rewrite-timestamp"),
        (.exporter, .harmless, "oci-mediatypes oci-artifact attestation-inline prefer-nondist-layers tar"),
        (.exporter, .harmless, "source-date-epoch attestation-prefix platform-split mode annotation*"),
        (.exporter, .harmless, "containerimage.* refs.platforms source.date.epoch*"),
        // Clients send these for a Docker engine's image store, or read them themselves. A node ignores them.
        (.exporter, .harmless, "unpack store name-canonical dangling-name-prefix danging-name-empty-only context"),
        (.exporter, .harmless, "prefer-image-digest buildinfo buildinfo-attrs load dest"),

        // The paths of `local` caches are the client's.
        (.cache, .harmless, "mode ignore-error oci-mediatypes image-manifest src dest tag digest reset"),
        (.cache, .bounded(.disk), "compression compression-level force-compression"),
        (.cache, .bounded(.egress), "ref registry.insecure url url_v2 endpoint_url bucket region use_path_style"),
        (.cache, .bounded(.egress), "prefix manifests_prefix blobs_prefix name touch_refresh"),
        (.cache, .harmless, "scope token version repository ghtoken access_key_id secret_access_key session_token"),
        (.cache, .harmless, "upload_parallelism disable_accept_encoding retry_mode"),
        (.cache, .bounded(.scheduling), "timeout retry_max_attempts"),

        (.frontend, .harmless, "filename target requestid frontend.caps label:* vcs:* peerbuild.refuse-policy"),
        (.frontend, .bounded(.definition), "build-arg:* platform multi-platform no-cache image-resolve-mode"),
        (.frontend, .bounded(.definition), "context context:* contextkey contextsubdir dockerfilekey input:*"),
        (.frontend, .bounded(.definition), "input-metadata:* local-sessionid:* sharedkey:localdir:* attest:*"),
        (.frontend, .bounded(.definition), "hostname add-hosts force-network-mode shm-size ulimit cgroup-parent"),
        (.frontend, .bounded(.definition), "memory memswap cpushares cpuperiod cpuquota cpusetcpus cpusetmems"),
        (.frontend, .bounded(.egress), "cache-from cache-imports"),
        (.frontend, .bounded(.scheduling), "source cmdline peerbuild.priority peerbuild.max-parallelism"),
        (.frontend, .bounded(.scheduling), "peerbuild.constraint peerbuild.timeout peerbuild.elsewhere:*"),
        (.frontend, .bounded(.access), "peerbuild.scope peerbuild.cache-ttl"),
    ]

    private static let attributeRules: [OptionRule.AttributeKind: [String: OptionRule]] = attributes.reduce(into: [:]) {
        for name in $1.names.split(separator: " ") { $0[$1.kind, default: [:]][String(name)] = $1.rule }
    }
}
