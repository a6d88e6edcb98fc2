image:
  repository: quorate
  tag: ""            # default: the chart's appVersion
  pullPolicy: IfNotPresent
imagePullSecrets: []   # for example [{name: registry}]

# Member ids, one per pod, in pod order. A pod that has lost its volume needs a new id: replace the old id in this list, then run
# `quorate cluster replace OLD NEW`.
members: [1, 2, 3]
# The initial members, which bootstrap the cluster. Do not change this list after installation.
founders: [1, 2, 3]

# Additional quorate.toml settings for all members. See docs/configuration.md. cluster_name defaults to the release
# name, and cannot be changed after installation.
settings:
  admin_access: roles

# RollingUpdate or OnDelete. A rolling update restarts a pod even while another is down, which loses the quorum. So by default
# an upgrade uses RollingUpdate only if Helm sees that every pod is ready.
updateStrategy: ""

# Whether clients need a role for every path (deny), or only for paths that a role restricts (allow). This applies only to
# `helm install`, so that upgrading the chart never locks out existing clients. Change it later with `quorate policy set`.
# Tools that render the chart with `helm template` always count as an install: set allow there for an existing cluster.
defaultAccess: deny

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

# Runs `quorate backup run` in a pod of its own.
backup:
  enabled: false
  to: /backup/main   # a directory below /backup, which is a volume, or s3://BUCKET/PREFIX
  keep: 30d          # empty: delete nothing
  envSecret: ""      # a Secret with environment variables, such as AWS_ACCESS_KEY_ID or QUORATE_AUTH
  tlsSecret: ""      # a Secret with ca.pem, and the client certificate backup.pem with its key backup-key.pem
  storage:
    size: 20Gi
    className: ""
  resources: {}

# Setting `from` stops all members, moves their data aside, and restores the first member from this backup.
restore:
  from: ""
  at: ""             # default: the latest point

# Every member holds the whole tree in memory, so size the memory request accordingly.
resources:
  requests: {cpu: 500m, memory: 512Mi}

clusterDomain: cluster.local
podAnnotations:
  prometheus.io/scrape: "true"
  prometheus.io/port: "7480"
nodeSelector: {}
tolerations: []
