internal import Protos
internal import SwiftProtobuf

/// The capabilities that `Ping` reports; clients omit or refuse features that are not listed.
///
/// The Azure Blob Storage cache is deliberately absent.
enum APICapabilities {
    static let llb = messages([
        "source.image", "source.image.resolvemode", "source.image.checksum", "source.ocilayout",
        "source.local", "source.local.unique", "source.local.sessionid", "source.local.includepatterns",
        "source.local.followpaths", "source.local.excludepatterns", "source.local.sharedkeyhint", "source.local.differ",
        "source.local.metadatatransfer",
        "source.image.layerlimit", "source.http", "source.http.checksum", "source.http.perm", "soruce.http.uidgid",
        "source.http.auth", "source.http.header", "source.http.signatureverify",
        "source.policy", "source.policy.session",
        "source.git", "source.git.keepgitdir", "source.git.fullurl", "source.git.httpauth", "source.git.knownsshhosts",
        "source.git.mountsshsock", "source.git.subdir", "source.git.checksum", "source.git.skipsubmodules",
        "source.git.signatureverify", "source.git.mtime", "source.git.fetchbycommit", "source.git.bundle",
        "source.git.checkoutbundle",
        "source.buildop.llbfilename",
        "exec.meta.base", "exec.meta.cdi", "exec.meta.cgroup.parent", "exec.meta.network", "exec.meta.network.proxy",
        "exec.meta.proxyenv",
        "exec.meta.security",
        "exec.meta.setsdefaultpath", "exec.meta.ulimit", "exec.meta.linux.resources",
        "exec.mount.bind", "exec.mount.bind.readwrite-nooutput", "exec.mount.cache", "exec.mount.cache.sharing",
        "exec.mount.selector", "exec.mount.tmpfs", "exec.mount.tmpfs.size", "exec.mount.secret", "exec.mount.ssh",
        "exec.cgroup", "exec.secretenv", "exec.validexitcode",
        "file.base", "file.rm.wildcard", "file.copy.includeexcludepatterns", "file.copy.requiredpaths",
        "file.rm.nofollowsymlink", "file.copy.alwaysreplaceexistingdestpaths", "file.symlink.create",
        "constraints", "platform", "meta.ignorecache", "meta.description", "meta.exportcache", "mergeop", "diffop",
        "passthroughop",
        "exporter.image.annotations",
        "exporter.image.attestations", "exporter.sourcedateepoch", "exporter.multiple", "gc.freespacefilter",
        "cache.gha", "cache.s3", "history.filter",
    ])

    static let frontend = messages([
        "solve.base", "return", "returnmap", "proto.refarray", "reference.output", "reference.attestations",
        "importcaches", "frontend.inputs", "frontend.caps", "gateway.exec", "gateway.exec.extrahosts",
        "gateway.exec.filesystem", "gateway.exec.secretenv", "gateway.exec.signals", "gateway.solve.metadata",
        "gateway.evaluate", "gateway.solve.evaluate", "gateway.warnings",
        "readfile", "readdir", "statfile", "resolveimage", "resolveimage.resolvemode", "source.metaresolver",
        "source.metaresolver.image.attestations", "source.metaresolver.http.checksumrequest",
    ])

    private static func messages(_ ids: [String]) -> [Moby_Buildkit_V1_Apicaps_APICap] {
        ids.map { id in
            .with {
                $0.id = id
                $0.enabled = true
            }
        }
    }
}
