internal import OCI

/// Valid inputs of the targets for what clients send.
///
/// Fields with the value 0 are written out, because only fields that are present are mutated.
enum ClientCorpus {
    private static let file = #"""
        op file{actions{input:-1 secondaryInput:-1 output:0 mkfile{path:"/f" mode:420 data:"{}" timestamp:1 \#
        owner{user{byID:1}}}}}
        """#

    private static let files = #"""
        \#(file)
        op inputs{digest:"@1" index:0} file{actions{input:-1 secondaryInput:-1 output:-1 mkdir{path:"/a/b" mode:493 \#
        makeParents:true timestamp:-1}} actions{input:1 secondaryInput:0 output:0 copy{src:"/*" dest:"/a/" mode:-1 \#
        modeStr:"u+x" timestamp:5 allowWildcard:true createDestPath:true followSymlink:true dirCopyContents:false \#
        include_patterns:"**/f" exclude_patterns:"g" required_paths:"f" owner{group{byName{name:"a" input:0}}}}} \#
        actions{input:2 output:-1 symlink{oldpath:"a" newpath:"/l" timestamp:0}} actions{input:3 output:1 \#
        rm{path:"/l/b" allowWildcard:false}}}
        op inputs{digest:"@1" index:0} inputs{digest:"@1" index:1} diff{lower{input:0} upper{input:1}}
        op inputs{digest:"@3" index:0} inputs{digest:"@1" index:0} merge{inputs{input:0} inputs{input:1}}
        op inputs{digest:"@1" index:0} inputs{digest:"@3" index:0} passthrough{id:"p" outputs:0}
        op inputs{digest:"@1" index:0}
        """#

    private static let exec = #"""
        op inputs{digest:"@1" index:0} inputs{digest:"@2" index:0} platform{OS:"linux" Architecture:"amd64" \#
        Variant:"v1"} constraints{filter:"labels.a!=b,id~=.*"} exec{network:2 security:0 meta{args:"sh" env:"TOKEN=b" \#
        cwd:"/" user:"1:1" ulimit{Name:"nofile" Soft:1 Hard:2} validExitCodes:0 proxy_env{http_proxy:"http://u:p@h"} \#
        extraHosts{Host:"h" IP:"::1"}} mounts{input:0 dest:"/" output:0} mounts{input:1 selector:"/f" dest:"/a/f" \#
        output:-1 readonly:true contentCache:0} mounts{input:-1 dest:"/c" output:-1 mountType:3 cacheOpt{ID:"c" \#
        sharing:0}} mounts{input:-1 dest:"/s" output:-1 mountType:1 secretOpt{ID:"s" mode:256}}}
        metadata ignore_cache:false description{key:"llb.customname" value:"[a 1/2] RUN b"} \#
        linux_resources{memory:1024 cpuShares:2 cpuPeriod:1000 cpuQuota:1000}
        source infos{filename:"a" data:"b"} locations{key:"@1" value{locations{sourceIndex:0 ranges{start{line:1} \#
        end{line:2}}}}}
        op inputs{digest:"@1" index:0}
        """#

    /// The fields that the other definitions lack; `scripts/lint` checks that none is missing.
    private static let rareFields = #"""
        \#(file)
        op inputs{digest:"@1" index:0} file{actions{input:0 secondaryInput:0 output:-1 copy{src:"f" dest:"g" \#
        allowEmptyWildcard:true alwaysReplaceExistingDestPaths:true attemptUnpackDockerCompatibility:false}} \#
        actions{input:1 output:0 rm{path:"h" allowNotFound:true}}}
        op inputs{digest:"@1" index:0} platform{OS:"linux" Architecture:"amd64" OSVersion:"1" OSFeatures:"a"} \#
        exec{peerbuild_proxy:"" \#
        meta{args:"sh" hostname:"h" cgroupParent:"a" removeMountStubsRecursive:true proxy_env{https_proxy:"h:1" \#
        ftp_proxy:"h" no_proxy:"a,b" all_proxy:"h"}} secretenv{ID:"s" name:"A" optional:true} \#
        cdiDevices{name:"a.test/b=0" optional:true} mounts{input:0 dest:"/" output:0 resultID:"r"} mounts{input:-1 \#
        dest:"/t" output:-1 mountType:4 TmpfsOpt{size:1}} mounts{input:-1 dest:"/a" output:-1 mountType:2 \#
        SSHOpt{ID:"a" uid:1 gid:1 mode:384 optional:true}} mounts{input:-1 dest:"/s" output:-1 mountType:1 \#
        secretOpt{ID:"s" uid:1 gid:1 optional:true}}}
        metadata export_cache{Value:true} caps{key:"exec.meta.base" value:true} progress_group{id:"a" name:"b" \#
        weak:true} linux_resources{memorySwap:1 cpusetCpus:"0-1" cpusetMems:"0"}
        source infos{language:"a" definition{def:[] metadata{key:"a" value{}} Source{}}} locations{key:"@1" \#
        value{locations{ranges{start{line:1 character:1} end{line:1 character:2}}}}}
        op inputs{digest:"@1" index:0}
        """#

    static let definitions = [
        files, rareFields,
        #"""
        op source{identifier:"git://h.test/r#a:b" attrs{key:"git.fullurl" value:"https://u:p@h.test/r"} \#
        attrs{key:"git.bundle" value:"oci-layout+blob://a"}}
        op source{identifier:"docker-image://h.test/a:1@@1"}
        \#(exec)
        """#,
        #"""
        op source{identifier:"local://a" attrs{key:"local.session" value:"a:b"}}
        op source{identifier:"https://h.test/a"}
        op inputs{digest:"@1" index:0} inputs{digest:"@2" index:0} merge{inputs{input:0} inputs{input:1}}
        metadata ignore_cache:true
        op inputs{digest:"@1" index:0}
        """#,
    ]

    static let directory = #"""
        packet type:0 stat{path:"a" mode:2147484141 uid:0 gid:0 modTime:1 xattrs{key:"user.a" value:"b"}}
        packet stat{path:"a/f" mode:420 uid:1 size:3 modTime:-1 xattrs{key:"security.capability" value:"c"}}
        packet stat{path:"a/g" mode:420 size:3 linkname:"a/f"}
        packet stat{path:"c" mode:69206454 devmajor:1 devminor:3}
        packet stat{path:"l" mode:134218239 linkname:"a" modTime:0}
        packet stat{path:"p" mode:33554852}
        packet type:0
        packet type:2 ID:1 data:"abc"
        packet type:2 ID:1
        packet type:3
        """#

    private static let config = #"""
        "os":"linux","architecture":"amd64","created":"2026-01-02T03:04:05.6Z",\#
        "history":[{"created":"2026-01-02T03:04:05.6Z","empty_layer":false}],"config":{"Env":["A=b"],\#
        "WorkingDir":"/w","Shell":["sh"],"OnBuild":["ENV C=$A"],"Healthcheck":{"Test":["NONE"],"Interval":1,\#
        "Retries":2}}
        """#

    private static let records = #"""
        [{"digest":"@1","layers":[{"layer":0,"createdAt":"2026-01-02T03:04:05.6Z"}]},{"digest":"@1",\#
        "inputs":[[{"link":0,"selector":"a"}]],"chains":[{"layers":[0]}]}]
        """#

    private static let layers = #"""
        "layers":[{"mediaType":"\#(MediaType.ociLayer)","digest":"@2","size":\#(ClientInput.layer.count),\#
        "annotations":{"containerd.io/uncompressed":"@2"}}]
        """#

    private static let image = #"""
        layer
        blob {\#(config),"rootfs":{"diff_ids":["@1"]},"moby.buildkit.cache.v0":"^\#(records)^"}
        blob {"schemaVersion":2,"config":{"mediaType":"\#(MediaType.ociConfig)","digest":"@1","size":1},\#(layers)}
        """#

    static let manifests = [
        #"""
        \#(image)
        blob {"manifests":[{"mediaType":"\#(MediaType.ociManifest)","digest":"@1","size":1,"platform":{"os":"linux",\#
        "architecture":"amd64","variant":"v1","os.version":"10.0.1"}}]}
        blob {"manifests":[{"mediaType":"\#(MediaType.ociIndex)","digest":"@1","size":1}]}
        """#,
        #"""
        layer
        blob {"layers":[{"blob":"@1","parent":-1},{"blob":"@1","parent":0,"annotations":{"diffID":"@1","size":1}}],\#
        "records":\#(records)}
        blob {"config":{"mediaType":"application/vnd.buildkit.cacheconfig.v0","digest":"@1","size":1},\#(layers)}
        """#,
    ]

    static let requests = [
        #"""
        \#(files)
        Build Exporters{Type:"oci" Attrs{key:"name" value:"a:1"} Attrs{key:"source-date-epoch" value:"1"} \#
        Attrs{key:"rewrite-timestamp" value:"true"} Attrs{key:"compression" value:"zstd"} \#
        Attrs{key:"compression-level" value:"1"}} FrontendAttrs{key:"attest:provenance" value:"mode=max"} \#
        Cache{Exports{Type:"local" Attrs{key:"dest" value:"a"} Attrs{key:"mode" value:"max"}}}
        """#,
        #"""
        \#(file)
        op inputs{digest:"@1" index:0}
        Build CompatibilityVersion:0 Exporters{Type:"tar" Attrs{key:"source-date-epoch" value:"1"}} \#
        Exporters{Type:"local" Attrs{key:"platform-split" value:"true"}} Exporters{Type:"image" Attrs{key:"name" \#
        value:"a"} Attrs{key:"save" value:"true"} Attrs{key:"compression" value:"estargz"} Attrs{key:"oci-mediatypes" \#
        value:"true"} Attrs{key:"annotation-manifest.a" value:"b"}} FrontendAttrs{key:"peerbuild.timeout" value:"1h"} \#
        FrontendAttrs{key:"peerbuild.cache-ttl" value:"1h"} FrontendAttrs{key:"peerbuild.max-parallelism" value:"1"} \#
        FrontendAttrs{key:"peerbuild.priority" value:"low"} FrontendAttrs{key:"peerbuild.scope" value:"a/pr-1"} \#
        FrontendAttrs{key:"build-arg:SOURCE_DATE_EPOCH" value:"1"}
        """#,
        #"""
        \#(image)
        op source{identifier:"oci-layout://h.test/a@@1" attrs{key:"oci.store" value:"a"} attrs{key:"oci.layerlimit" \#
        value:"1"}}
        op inputs{digest:"@1" index:0}
        Build Exporters{Type:"docker" Attrs{key:"force-compression" value:"true"}} Cache{Exports{Type:"inline"} \#
        Imports{Type:"local" Attrs{key:"src" value:"a"} Attrs{key:"digest" value:"@3"}}}
        ResolveSourceMeta Source{identifier:"oci-layout://h.test/a@@3" attrs{key:"oci.store" value:"a"}} \#
        Platform{OS:"linux" Architecture:"amd64"}
        Solve Evaluate:true
        Return result{ref{id:"REF-1"} metadata{key:"containerimage.config" value:'{\#(config)}'} \#
        metadata{key:"source.date.epoch" value:"1"}}
        """#,
        #"""
        \#(directory)
        op source{identifier:"local://b" attrs{key:"local.includepattern" value:'["a"]'}}
        op inputs{digest:"@1" index:0}
        Build SourcePolicy{version:1 rules{action:2 selector{identifier:"local://(b)" match_type:2} \#
        updates{identifier:"local://a${1}"}}}
        Solve allowResultReturn:true
        ReadFile Ref:"REF-1" FilePath:"l/f" Range{Offset:1 Length:1}
        ReadDir Ref:"REF-1" DirPath:"/" IncludePattern:"[a-c]*"
        StatFile Ref:"REF-1" Path:"a/g"
        """#,
        #"""
        \#(file)
        op inputs{digest:"@1" index:0}
        Build Internal:false
        Solve Evaluate:false
        NewContainer ContainerID:"c" Network:2 hostname:"h" Mounts{dest:"/" input:0 output:0 resultID:"REF-1"} \#
        Mounts{dest:"/a" selector:"f" readonly:true resultID:"REF-1"} Mounts{dest:"/t" mountType:4 TmpfsOpt{size:1}} \#
        Mounts{dest:"/c" input:-1 mountType:3 cacheOpt{ID:"c" sharing:0}}
        ReadFileContainer Ref:"c" FilePath:"f" MountIndex:0 Range{Offset:0 Length:1}
        ReadDirContainer Ref:"c" DirPath:"/" MountIndex:0 IncludePattern:"*"
        """#,
        // The file is no program, so the runtime creates the container and then fails.
        #"""
        \#(file)
        op inputs{digest:"@1" index:0}
        Build Internal:false
        Solve Evaluate:false
        NewContainer ContainerID:"c" Network:2 extraHosts{Host:"h" IP:"::1"} Mounts{dest:"/" resultID:"REF-1"} \#
        Mounts{dest:"/t" mountType:4 TmpfsOpt{size:1}} Mounts{dest:"/s" mountType:1 secretOpt{ID:"s" uid:1 mode:256}}
        ExecProcess ProcessID:"p" Init{ContainerID:"c" Fds:0 Fds:1 Tty:false Security:0 secretenv{ID:"s" name:"A"} \#
        Meta{args:"/f" env:"B=c" cwd:"/w" user:"1:1" cgroupParent:"" ulimit{Name:"nofile" Soft:64 Hard:65}}}
        ExecProcess ProcessID:"p" Resize{Rows:1 Cols:1}
        ExecProcess ProcessID:"p" File{Fd:0 Data:"a" EOF:true}
        ExecProcess ProcessID:"p" Signal{Name:"TERM"}
        """#,
        #"""
        \#(file)
        op inputs{digest:"@1" index:0}
        Build Exporters{Type:"image" Attrs{key:"name" value:"b:1"} Attrs{key:"save" value:"true"}}
        Builds.Why step:"" ref:"REF" against:"REF"
        Builds.Repeats step:"a"
        Builds.Diff first:"REF" second:"REF" platform:"linux/amd64" path:"/a"
        Builds.Waste ref:"REF" platform:"linux/amd64"
        Builds.Revoke ref:"REF" scope:"a" since:1 before:2 dry_run:true
        Cluster.Status
        Cluster.Explain ref:"REF" sizes:true
        Cluster.IssueToken scope:"a" repositories:"b" ttl_seconds:1 dashboard:false
        Cluster.DiskUsage filter:"type==regular" scope:"/"
        Cluster.Prune scope:"a" prune{filter:"id!=a" keepDuration:1 reservedSpace:1 maxUsedSpace:1 minFreeSpace:1}
        Images.List scope:"/" repository:"b"
        Images.Inspect scope:"/" name:"b:1"
        Images.Remove scope:"/" names:"b:1"
        """#,
        #"""
        \#(file)
        op inputs{digest:"@1" index:0}
        Build Exporters{Type:"oci" Attrs{key:"tar" value:"false"} Attrs{key:"annotation[linux/arm].a" value:"b"}}
        Solve allowResultReturn:true allowResultArrayRef:true
        Warn digest:"@2" level:1 short:"a" info{data:"b"} ranges{start{line:1} end{line:1}}
        Return result{refs{refs{key:"p" value{id:"REF-1"}}} metadata{key:"refs.platforms" \#
        value:'{"Platforms":[{"ID":"p","Platform":{"os":"linux","architecture":"arm"}}]}'} attestations{key:"p" \#
        value{attestation{kind:0 ref{id:"REF-1"} path:"f" inTotoPredicateType:"https://spdx.dev/Document" \#
        inTotoSubjects{kind:1 digest:"a:b" name:"c"}}}}}
        """#,
        #"""
        \#(file)
        \#(exec)
        DryRun ProxyNetwork:false
        """#,
        #"""
        \#(rareFields)
        DryRun Entitlements:"device"
        """#,
        #"""
        Build ExporterDeprecated:"tar" ExporterAttrsDeprecated{key:"a" value:"b"}
        Warn digest:"@1" level:1 detail:"a" url:"b" ranges{start{line:1 character:1}}
        """#,
        #"""
        op source{identifier:"http://buildkit-session/a" attrs{key:"http.filename" value:"a"} attrs{key:"http.perm" \#
        value:"0644"} attrs{key:"http.uid" value:"1"}}
        op inputs{digest:"@1"} file{actions{input:-1 copy{src:"a" dest:"/" mode:-1 timestamp:-1 \#
        attemptUnpackDockerCompatibility:true}}}
        op inputs{digest:"@1" index:0}
        Build Cache{Imports{Type:"s3" Attrs{key:"bucket" value:"a"} Attrs{key:"region" value:"b"} \#
        Attrs{key:"access_key_id" value:"c"} Attrs{key:"secret_access_key" value:"d"} Attrs{key:"retry_max_attempts" \#
        value:"1"} Attrs{key:"touch_refresh" value:"1h"} Attrs{key:"upload_parallelism" value:"1"}}}
        """#,
        #"""
        Build Internal:true
        DiskUsage filter:"type==regular,description~=a+" ageLimit:1
        Prune filter:"id!=a" all:true keepDuration:1 reservedSpace:1 maxUsedSpace:1 minFreeSpace:1
        ListWorkers filter:'labels."a"==b'
        ListenBuildHistory Limit:1 Filter:"startedAt>24h,duration<1m" Filter:"completedAt<=2026-01-02T03:04:05Z"
        """#,
    ]

    static let dockerfiles = [
        #"""
        build-arg:A=a1 build-arg:SOURCE_DATE_EPOCH=1 platform=linux/arm/v7,linux/amd64 label:a=b requestid=
        {\#(config),"rootfs":{"type":"layers"}}
        ARG A=b
        FROM --platform=$BUILDPLATFORM h.test:5000/${A}:1 AS a
        ENV B="${A:-x} ${A#*a} ${A%%1?}" C='d' D=${A//a/b}${A:+\$}
        WORKDIR $D/..
        USER 1:2
        EXPOSE 80 1-3/udp 127.0.0.1:8:9
        HEALTHCHECK --interval=1h --timeout=1.5s --retries=3 CMD ["a"]
        STOPSIGNAL 9
        VOLUME ["/v"]
        ONBUILD COPY --from=a a b
        ENTRYPOINT a
        """#,
        #"""
        shm-size=1 ulimit=nofile=1:2 add-hosts=h=::1 memory=1 cpushares=2 cpusetcpus=0-1 no-cache=a requestid=
        {\#(config)}
        # syntax=docker/dockerfile:1
        FROM a AS a
        SHELL ["sh", "-c"]
        RUN --mount=type=cache,target=/c,uid=1,mode=0755,sharing=locked --mount=type=tmpfs,target=/t,size=1m \
          --mount=type=secret,id=s,env=S --mount=type=ssh --mount=from=b,source=/a,target=b,rw --network=none a
        RUN <<A 3<<-"B"
        #!/bin/sh
        A
        B
        """#,
        #"""
        context:n=docker-image://a context:l=local:l target=b attest:sbom= requestid=frontend.outline
        {\#(config)}
        # check=skip=all;error=true
        FROM scratch
        ADD --keep-git-dir=true https://h.test/r.git?ref=a&subdir=b git@h.test:r.git#a:b /r/
        ADD --unpack=true --chmod=u+x https://h.test/a%20b a.tar /
        # b is the target
        FROM n AS b
        COPY --from=0 --link --chown=1:2 --chmod=644 --exclude=*.a ["a", "b/"]
        COPY --from=l --parents --chown=a:b a/./b* /
        COPY <<A /a
        $A
        A
        """#,
        #"""
        requestid=frontend.lint context=https://h.test/r.git#a:b contextsubdir=a build-arg:SOURCE_DATE_EPOCH=context
        {"os":"windows","architecture":"amd64","os.version":"10.0.1"}
        # escape=`
        from a as A
        MAINTAINER a
        ARG TOKEN
        LABEL a `
          $b
        WORKDIR c:\a
        COPY b $PAHT
        CMD a
        """#,
    ]

    private static let post = ":method=POST :scheme=http :path=/a/b :authority=h content-type=application/grpc"

    static let connections = [
        #"""
        4 0 0 byte;0 byte;4 100
        1 4 1 \#(post) grpc-timeout=1H grpc-encoding=gzip a-bin=YQ==,Yg
        0 0 1 plain;abc gzip;def byte;0 2 a
        8 0 1 10
        0 9 1 byte;1 b byte;0
        6 0 0 1 2
        """#,
        #"""
        4 0 0
        4 1 0
        1 0 1 \#(post)
        9 4 1 te=trailers grpc-timeout=1n
        1 4 3 \#(post) grpc-timeout=1S
        0 0 3 plain;abc
        2 0 3 1 byte;1
        1 5 1 a=b
        3 0 1 8
        7 0 0 0 0
        """#,
        #"""
        session
        4 0 0 byte;0 byte;3 1
        1 4 1 :status=200 content-type=application/grpc
        0 0 1 plain;abc byte;0 1 a
        8 0 0 1
        1 5 1 grpc-status=2 grpc-message=a%20b
        """#,
    ]
}
