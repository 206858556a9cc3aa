internal import GoFormats
package import HTTP
package import OCI

extension Repository {
    /// The result of an upload.
    package enum UploadOutcome: Sendable, Hashable {
        case alreadyExists
        /// Mounted from another repository of the same registry, without a transfer.
        case mounted
        case uploaded
    }

    /// Uploads a blob unless it already exists or can be mounted from one of `mountSources`.
    ///
    /// `mountSources` are repositories of the same registry. `source` is called only if bytes must be sent. `progress`
    /// receives the number of bytes sent so far.
    @discardableResult
    package func upload(
        _ descriptor: Descriptor, mountSources: [String] = [],
        progress: @escaping @Sendable (_ bytes: Int64) -> Void = { _ in },
        from source: @escaping @Sendable () async throws -> HTTPBody
    ) async throws -> UploadOutcome {
        let target = pushTarget(subject(of: descriptor.digest))
        return try await retrying { [self] in
            if try await unlessDenied({ try await has(descriptor.digest, at: target) }) == true {
                return .alreadyExists
            }
            var started: HTTPResponse?
            for other in mountSources where other != reference.repository && started == nil {
                let query = "?mount=" + descriptor.digest.description + "&from=" + PercentEncoding.encode(other)
                var both = target
                both.scopes.append("repository:\(other):pull")
                let response = try await unlessDenied { try await send("POST", "blobs/uploads/" + query, to: both) }
                if response?.status == 201 { return .mounted }
                if response?.status == 202, response?.header("Location") != nil { started = response }
            }
            let response = if let started { started } else { try await send("POST", "blobs/uploads/", to: target) }
            if response.status == 201 { return .alreadyExists }
            guard (200..<300).contains(response.status), let location = response.header("Location") else {
                throw await response.error(target)
            }
            await response.discard()
            let url = RegistryURL.absolute(location, origin: HTTPAddress(response.url)?.origin ?? pushEndpoint.origin)
            try await put(descriptor, source(), at: url, target, progress: progress)
            return .uploaded
        }
    }

    /// Runs an optional request; returns nil if the account lacks permission, such as one that may push but not pull.
    private func unlessDenied<Value>(_ body: () async throws -> Value) async throws -> Value? {
        do {
            return try await body()
        } catch let error as RegistryError where error.kind == .unauthorized || error.kind == .denied {
            return nil
        }
    }

    /// Pushes a manifest or index under `name`, which is a tag or its digest.
    ///
    /// Nothing is written if the name already has this manifest, because a registry with immutable tags would reject
    /// that.
    package func putManifest(_ bytes: [UInt8], mediaType: String, as name: String) async throws {
        let target = pushTarget(reference.name + (name.hasPrefix("sha256:") ? "@" : ":") + name)
        try await retrying { [self] in
            let accept = [("Accept", Self.manifestTypes)]
            let existing = try await send("HEAD", "manifests/" + name, to: target, headers: accept)
            if existing.retryReason != nil { throw await existing.error(target) }
            if existing.isOK, existing.header("Docker-Content-Digest") == Digest.of(bytes).description { return }
            let response = try await send(
                "PUT", "manifests/" + name, to: target, headers: [("Content-Type", mediaType)], body: HTTPBody(bytes),
                transfersBlob: true)
            guard (200..<300).contains(response.status) else {
                var error = await response.error(target)
                // Distribution 2.8.2 sometimes answers with both codes while another client pushes one of the blobs.
                if response.status == 400, ["digest invalid", "blob unknown"].allSatisfy({ error.detail.contains($0) })
                {
                    error.cause = .serverError(retryAfter: nil)
                }
                throw error
            }
            let actual = response.header("Docker-Content-Digest").flatMap { Digest($0) }
            await response.discard()
            if let actual { try Self.check(actual, expecting: Digest.of(bytes), target) }
        }
    }

    /// Whether the registry itself has the blob; mirrors are not queried.
    package func has(_ digest: Digest) async throws -> Bool {
        try await retrying { [self] in try await has(digest, at: pushTarget(subject(of: digest))) }
    }

    private func pushTarget(_ subject: String) -> RequestTarget {
        let scope = "repository:\(reference.repository):pull,push"
        return RequestTarget(endpoint: pushEndpoint, scopes: [scope], subject: subject)
    }

    private func has(_ digest: Digest, at target: RequestTarget) async throws -> Bool {
        let response = try await send("HEAD", "blobs/" + digest.description, to: target)
        guard response.isOK || response.status == 404 else { throw await response.error(target) }
        return response.isOK
    }

    /// Sends the blob in one request (distribution-spec, "Pushing a blob monolithically", POST then PUT).
    private func put(
        _ descriptor: Descriptor, _ source: HTTPBody, at location: String, _ target: RequestTarget,
        progress: @escaping @Sendable (Int64) -> Void
    ) async throws {
        let url = RegistryURL.adding(
            query: "digest=" + PercentEncoding.encode(descriptor.digest.description), to: location)
        let body = HTTPBody(size: descriptor.size) { offset, count in
            let bytes = try source.read(offset, count)
            progress(offset + Int64(bytes.count))
            return bytes
        }
        var request = HTTPRequest("PUT", url: url, body: body)
        request.set("Content-Type", "application/octet-stream")
        request.transfersBlob = true
        let response = try await send(request, to: target)
        guard (200..<300).contains(response.status) else { throw await response.error(target) }
        await response.discard()
    }
}
