# Tier zones, on top of bucket.yaml: three nodes in three zones. Load collections with two replicas.
mode: combined
zones:
  spread: true
  # Before Kubernetes 1.35, set this to false.
  fromPodLabel: true
