# Tier synchronous, on top of standby.yaml, at both sites. With the witness, a bucket in a third
# region, the standby site takes over by itself.
region:
  synchronous: fall_back
  witness: witness
settings:
  store:
    backup_locations:
      witness: {bucket: my-witness, region: us-east-2}
