# Tier backups: one server, with a daily backup in a bucket. The Secret has its keys.
credentialsSecret: holdfast-bucket
backups:
  schedules:
    daily: {every: 1d, keep: "daily=14,weekly=8", trialEvery: 7d, to: "s3://my-backups/holdfast"}
