# The second site, on top of standby.yaml: in another region, with a bucket of its own.
tls:
  dnsNames: [west.example.com]
region:
  name: west
  address: https://west.example.com:19530
  standbyOf: https://east.example.com:19530
settings:
  store:
    s3: {bucket: my-objects-west, region: us-west-2}
backups:
  schedules: null
