import ClusterModel
import Foundation
import Interfaces
import Testing

/// Gives the same command lines to stock buildx and to `peerbuild build`, and compares what a node gets from them.
@Suite(.enabled(if: ClientSandbox.isAvailable, "it needs buildx and peerbuild"), .timeLimit(.minutes(8)))
struct ClientParityTests {
    private static let auth = Data("ada:word".utf8).base64EncodedString()

    /// Each is run by a shell, with the client in place of `BUILD`.
    private static let lines =
        [
            "", "--target app", "--target ''", "-f other/Dockerfile", "--file other/named.Dockerfile", "--pull",
            "--pull=false", "--no-cache", "--no-cache-filter a", "--no-cache-filter a,b --no-cache-filter c",
            "--build-arg A=1", "--build-arg A=1 --build-arg A=2", "--build-arg A=", "--build-arg 'A=x=y, z'",
            "--build-arg SET", "--build-arg UNSET", "--build-arg EMPTY", "--build-arg BUILDKIT_INLINE_CACHE=1",
            "--build-arg BUILDKIT_MULTI_PLATFORM=1", "--label a=b", "--label a", "--label 'a=b,c=d'",
            "--platform linux/arm64", "--platform linux/amd64,linux/arm64 --platform linux/arm/v7",
            "--platform linux/aarch64", "--platform linux/arm64/v8", "--platform arm64", "--platform local",
            "--network none", "--network host", "--network default", "--add-host a:10.0.0.1",
            "--add-host a=10.0.0.1,b=10.0.0.2", "--add-host 'a=[::1]'", "--shm-size 1g", "--shm-size 0",
            "--ulimit nofile=10:20", "--ulimit nofile=10", "--cgroup-parent jobs", "--allow security.insecure",
            "--allow network.host --network host", "--build-context busybox:latest=other",
            "--build-context library/busybox=other", "--build-context docker.io/library/busybox:1=other",
            "--build-context registry.test/a/b:latest=docker-image://c:1", "--build-context context=other",
            "--build-context repository=https://git.test/a.git#main", "--secret id=token,src=token",
            "--secret id=token,env=SET", "--secret id=token,env=UNSET", "--secret id=token,type=env,src=SET",
            "--secret id=token", "--secret id=SET", "--secret type=file,id=token,source=token", "-o out",
            "-o type=local,dest=out,platform-split=false", "-o type=tar,dest=out.tar", "-o type=oci,dest=out.tar -t a",
            "-o type=docker,dest=out.tar -t a:1 -t b", "-o type=cacheonly", "-o type=image,name=a,compression=zstd",
            #"-o 'type=image,"name=a,b",push=true'"#, "-o type=registry -t registry.test/a",
            "--push -t registry.test/a",
            "--push -t registry.test/a -o type=local,dest=out", "--push -t a --annotation k=v",
            "--push -t a --annotation index,manifest:k=v", "--cache-from registry.test/a", "--cache-from a,b",
            "--cache-from type=registry,ref=a", "--cache-to type=inline", "--cache-to registry.test/a",
            "--cache-to type=registry,ref=a,mode=max", "--provenance=false", "--provenance mode=max", "--sbom=true",
            "--attest type=sbom,generator=scanner", "--attest type=provenance,disabled=true",
            "--provenance mode=max,disabled=true", "--cache-to registry.test/a,registry.test/b",
            "--cache-from type=gha --cache-to type=gha", "-o out/arch=amd64", "--secret id=token,env=,src=token",
            "--build-context a=oci-layout://layout", "--build-context a=oci-layout://layout:first",
            "--build-context a=oci-layout://layout:first@sha256:\(String(repeating: "2", count: 64))",
        ].map { "BUILD \($0) ." } + [
            "SOURCE_DATE_EPOCH=7 BUILD .", "SOURCE_DATE_EPOCH=7 BUILD --build-arg SOURCE_DATE_EPOCH=8 .",
            "DOCKER_DEFAULT_PLATFORM=linux/arm64 BUILD .", "BUILD other", "BUILD -f - . <other/Dockerfile",
            "BUILD https://git.test/a.git#main:app", "BUILD -f b/Dockerfile https://git.test/a.git",
            "ssh-agent sh -c 'BUILD deploy@git.test:a.git'", "BUILD github.com/org/app", "BUILD github.com/org/app/sub",
            "BUILDX_GIT_LABELS=1 BUILD github.com/org/app/sub", "BUILDX_GIT_INFO=0 BUILD github.com/org/app",
            "BUILDX_GIT_LABELS=full BUILDX_GIT_CHECK_DIRTY=1 BUILD -f github.com/org/app/sub/Dockerfile github.com/org/app",
            "EXPERIMENTAL_BUILDKIT_SOURCE_POLICY=policy.json BUILD .",
            "ACTIONS_RUNTIME_TOKEN=t ACTIONS_CACHE_URL=https://cache.test/ BUILD --cache-from type=gha,scope=a .",
            #"DOCKER_AUTH_CONFIG='{"auths":{"registry.test":{"auth":"\#(auth)"}}}' BUILD ."#,
        ]
        + [
            #"{"proxies":{"default":{"httpProxy":"http://a:1","httpsProxy":"http://b:2","noProxy":"*.test"}}}"#,
            #"{"proxies":{"default":{"ftpProxy":"a"},"unix:///var/run/docker.sock":{"httpsProxy":"b"}}}"#,
            #"{"auths":{"registry.test":{"auth":"\#(auth)"}}}"#,
            #"{"auths":{"https://registry.test/v1/":{"auth":"\#(auth)"}}}"#,
            #"{"auths":{"https://index.docker.io/v1/":{"auth":"\#(auth)"}}}"#,
            #"{"auths":{"registry.test":{"auth":"\#(auth)","identitytoken":"refresh"}}}"#,
            #"{"credsStore":"test"}"#, #"{"credHelpers":{"registry.test":"test"}}"#,
        ].map { "echo '\($0)' >.docker/config.json; BUILD --build-arg no_proxy=own ." }

    @Test func `both clients send equal requests, and give equal answers in the session`() async throws {
        try await ClientSandbox.with(observing: Self.facts) { sandbox in
            try await sandbox.run(
                """
                mkdir other bin; printf s3cret >token
                echo 'FROM other' | tee other/Dockerfile >other/named.Dockerfile
                printf '#!/bin/sh\\necho %s\\n' "'"'{"Username":"helper","Secret":"word"}'"'" >bin/docker-credential-test
                echo '{"rules": [{"action": "DENY", "selector": {"identifier": "docker-image://*"}}]}' >policy.json
                mkdir -p layout/blobs github.com/org/app/sub; echo '{"imageLayoutVersion": "1.0.0"}' >layout/oci-layout
                entry() { printf '{"digest": "sha256:%064d", "annotations": {"org.opencontainers.image.ref.name": "%s"}}' $*; }
                echo "{\\"manifests\\": [$(entry 1 first), $(entry 2 latest)]}" >layout/index.json
                (cd github.com/org/app; cp ../../../Dockerfile .; cp Dockerfile sub; git init -q; git add Dockerfile
                    git -c user.name=a -c user.email=a@b.test commit -qm a; git remote add origin https://a:b@git.test/app)
                chmod +x bin/*
                """)
            for line in Self.lines { try await sandbox.compare("rm -f .docker/config.json; " + line) }
        }
    }

    /// Describes a request and its session, without what names a client's own state.
    private static func facts(
        of request: BuildRequest, frontend: String, _ attributes: [String: String]
    ) async throws -> Set<String> {
        // A node has no image store to unpack into, and the key of an attestation already has its type.
        func text(_ values: [String: String]) -> String {
            "\(values.filter { $0.key != "unpack" }.map { "\($0)=\($1)" }.sorted())"
        }
        var facts = ["frontend \(frontend)"] + request.identity.entitlements.map { "allow \($0)" }
        for (key, value) in attributes
        where !key.contains(/^(sharedkey:|local-sessionid:|cache-imports$|cache-from$|peerbuild\.refuse-policy$)/) {
            if key == "dockerfilekey", attributes["context"] == nil { continue }
            // The ID of a layout's store is random.
            let value = value.replacing(/^oci-layout:\/\/\w+/, with: "oci-layout://STORE")
            facts.append("\(key)=\(key.hasPrefix("attest:") ? value.replacing(/^type=\w+,?/, with: "") : value)")
        }
        facts += request.exporters.map { "output \($0.type) \(text($0.attributes))" }
        facts += request.cacheImports.map { "import \($0.type) \(text($0.attributes))" }
        facts += request.cacheExports.map { "export \($0.type) \(text($0.attributes))" }
        facts.append("policies \(request.sourcePolicies)")
        let session = try #require(request.session)
        for id in ["token", "SET"] {
            facts.append(
                "secret \(id) \(try await session.secret(id).map { String(decoding: $0, as: UTF8.self) } ?? "-")")
        }
        for host in ["registry.test", "registry-1.docker.io"] {
            let login = try await session.credentials(forHost: host)
            facts.append("login \(host) \(login?.username ?? "") \(login?.secret ?? "")")
        }
        guard attributes["context"] == nil else { return Set(facts) }
        let (sink, name) = (MemorySink(), attributes["filename"] ?? "Dockerfile")
        try await session.receiveDirectory(DirectoryRequest(name: "dockerfile", followPaths: [name]), into: sink) { _ in
        }
        return Set(facts + ["dockerfile " + String(decoding: sink.files[name] ?? [], as: UTF8.self)])
    }
}
