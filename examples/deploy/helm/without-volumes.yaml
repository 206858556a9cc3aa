# A pool on local disks that may shrink to zero, because a bucket keeps its cache. See docs/how-to/deploy/cache-bucket.md.
persistence:
  enabled: false
cacheBucket:
  url: s3://builds/cache
  keySecret: bucket
  # Leave this out with a pod identity, and set serviceAccount.
  credentialsSecret: bucket
  maxSize: 500GB
