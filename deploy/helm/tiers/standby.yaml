# Tier standby, on top of zones.yaml, at both sites. The second one also gets standby-site.yaml.
auth:
  # The same at both sites, with the keys root-password and token.
  existingSecret: holdfast-login
tls:
  enabled: true
  dnsNames: [east.example.com]
service:
  type: LoadBalancer
region:
  name: east
  address: https://east.example.com:19530
  # Its ca.crt has the CAs of both sites.
  caSecret: holdfast-sites
