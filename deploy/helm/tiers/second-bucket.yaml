# Tier second-bucket, on top of zones.yaml. The Secret may have keys of its own for this bucket:
# OFFSITE_AWS_ACCESS_KEY_ID and OFFSITE_AWS_SECRET_ACCESS_KEY.
settings:
  second_bucket: {location: offsite, retention: 7d}
  store:
    backup_locations:
      offsite: {bucket: my-second-bucket, region: us-west-2}
