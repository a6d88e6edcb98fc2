image:
  repository: quorate
  tag: ""            # default: the chart's appVersion
  pullPolicy: IfNotPresent

# Member ids, one per pod, in pod order. A pod that has lost its volume needs a new id: replace the old id in this list, then run
# `quorate cluster replace OLD NEW`.
members: [1, 2, 3]
# The initial members, which bootstrap the cluster. Do not change this list after installation.
founders: [1, 2, 3]

# Additional quorate.toml settings for all members. See docs/configuration.md.
settings:
  admin_access: roles

# Name of a Secret that holds ca.pem, plus member-ID.pem and member-ID-key.pem for each member, as created by `quorate tls`.
# The settings client_tls, peer_tls and http_tls select the ports that use TLS.
tlsSecret: ""
# Name of the file in that Secret with the CA of clients, such as clients-ca.pem. If empty, ca.pem signs both members and clients.
tlsClientCa: ""

# Whether to accept ZooKeeper clients on port 2181.
zookeeper: false

storage:
  size: 10Gi
  className: ""      # default: the cluster's default StorageClass

# Every member holds the whole tree in memory, so size the memory request accordingly.
resources:
  requests: {cpu: 500m, memory: 512Mi}

clusterDomain: cluster.local
podAnnotations:
  prometheus.io/scrape: "true"
  prometheus.io/port: "7480"
nodeSelector: {}
tolerations: []
