# Tier bucket, on top of backups.yaml: the objects and the archive of the log are in a bucket.
settings:
  store:
    kind: s3
    s3: {bucket: my-objects, region: us-east-1}
