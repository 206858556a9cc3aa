internal import GoFormats
internal import OCI

/// BuildKit's metadata of a result.
enum ResultMetadata {
    static func of(
        _ results: [FrontendOutput.PlatformResult], isMultiPlatform: Bool
    ) -> [String: [UInt8]] {
        var metadata: [String: [UInt8]] = [:]
        for result in results {
            let suffix = isMultiPlatform ? "/" + result.id : ""
            metadata["containerimage.config" + suffix] = result.config
            if let base = result.baseConfig { metadata["containerimage.base.config" + suffix] = base }
            if let epoch = result.epoch { metadata["source.date.epoch" + suffix] = Array(String(epoch).utf8) }
        }
        let platforms = results.map { result in
            var platform = result.platform
            platform.osFeatures = nil
            return JSONValue(["ID": result.id, "Platform": platform])
        }
        metadata["refs.platforms"] = JSONValue(["Platforms": platforms]).compact
        return metadata
    }
}
