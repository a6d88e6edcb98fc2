image:
  repository: quorate
  tag: ""            # default: the chart's appVersion
  pullPolicy: IfNotPresent
imagePullSecrets: []   # for example [{name: registry}]

# The number of voters. Default: 3, or the length of `members`.
replicas: null
# One or two voters tolerate no failure, and every restart interrupts them.
allowFewerThanThree: false

# Keys of docs/reference/configuration.md, for all members. A key such as consul_listen also adds its port to a Service.
# cluster_name defaults to the release name, and cannot be changed after installation.
settings:
  admin_access: roles

# Whether a new cluster's clients need a role for every path (deny), or only for paths that a role restricts (allow).
# Change it later with `quorate policy set`.
defaultAccess: deny
# A Secret whose key `password` becomes that of a new cluster's first admin, the user admin. It can be deleted afterwards.
adminSecret: ""

# A Secret from cert-manager (tls.crt, tls.key, ca.crt), or from `quorate tls` (ca.pem, and member-N.pem and
# member-N-key.pem for the Nth pod). The settings client_tls, peer_tls and http_tls select the ports that use TLS.
tlsSecret: ""
# The file in that Secret with the CA of clients, if it is not the members' CA.
tlsClientCa: ""

# Whether to accept ZooKeeper clients on port 2181.
zookeeper: false

service:
  annotations: {}
  dnsClusterIP: ""   # a fixed address for the Service of settings.dns_listen

# Admits only members to the peer port. Unless you set settings.peer_tls, the job fails if that is not enforced.
networkPolicy:
  enabled: true
  clientsFrom: []    # NetworkPolicy peers that may use the other ports; default: all

storage:
  size: 10Gi
  className: ""      # default: the cluster's default StorageClass

# Runs `quorate backup run` in a pod of its own.
backup:
  enabled: false
  to: /backup/main   # a directory below /backup, which is a volume, or s3://BUCKET/PREFIX
  keep: 30d          # a whole number of ms, s, m, h or d; empty: delete nothing
  encryptTo: []      # public keys of age; see docs/operate/backup.md
  envSecret: ""      # a Secret with environment variables, such as AWS_ACCESS_KEY_ID; a restore uses it too
  tlsSecret: ""      # a Secret from cert-manager, or with ca.pem, backup.pem and backup-key.pem
  storage:
    size: 20Gi
    className: ""
  resources: {}

# Login by JWT; see docs/operate/jwt.md. With TLS, clients without a certificate also need settings.tls_client_auth=want.
jwt:
  kubernetes: false   # trust this cluster's service-account tokens, as the issuer k8s; either sync implies it
  audience: quorate   # the audience that those tokens need; give each release in a Kubernetes cluster its own
  issuers: ""         # further issuers, as the text of a jwt_issuers_file

# Runs `quorate kubernetes sync`, which keeps the pods of Services in the registry; see docs/operate/kubernetes-sync.md.
sync:
  enabled: false
  source: kubernetes  # each Kubernetes cluster needs its own name
  namespaces: []      # they must exist; default: all, which needs a ClusterRole
  teamNamespaces: []  # without `namespaces`: new namespaces that may join the services of the team with their name
  selector: ""        # a label selector for Services
  annotated: false    # sync only the Services with the annotation quorate/sync: "true"
  staleAfter: 1m
  replicas: 2
  endpoints: ""       # the members' addresses; default: this release's Service
  tlsSecret: ""       # a Secret from cert-manager, or with ca.pem, sync.pem and sync-key.pem; ca.pem alone
                      # is enough with settings.tls_client_auth=want
  resources:
    requests: {cpu: 50m, memory: 64Mi}

# Runs `quorate zookeeper sync`, which keeps the instances of Curator, Spring Cloud Zookeeper and Dubbo in the registry;
# see docs/migrate/zookeeper-services.md.
zookeeperSync:
  enabled: false
  path: /services
  namespace: ""   # required; a client that may create nodes below the path can attract this namespace's traffic
  source: zookeeper
  staleAfter: 1m
  replicas: 2
  tlsSecret: ""   # as sync.tlsSecret
  resources:
    requests: {cpu: 50m, memory: 64Mi}

# Setting `from` verifies that backup, and then replaces the cluster's data with it, once. Clearing a value never
# restores: an empty `at`, `claim` or `id` matches that of any earlier restore from the same location.
restore:
  from: ""           # a location as in backup.to, or pod/NAME for the state of a surviving member
  at: ""             # default: the latest point
  claim: ""          # the volume that is mounted at /backup; default: this release's
  id: ""             # set a new one to repeat a restore
  keySecret: ""      # for an encrypted backup: a Secret whose entry keys.txt has the private keys

# The job that restarts pods, changes the membership and restores.
job:
  timeoutSeconds: 600   # it fails after this long without progress
  rerun: ""             # with rendered manifests, change it to run the job again
  resources: {}         # default: small requests, or the members' during a restore
  serviceAccount: {create: true, name: "", annotations: {}}

# OnDelete leaves restarts after a change to you.
updateStrategy: ""
# After a scale-down, a pod keeps running for at most this long until its member is removed.
terminationGracePeriodSeconds: 600

# For the members and the backup.
serviceAccount: {create: true, name: "", annotations: {}}

# For the members. Each holds the whole tree in memory, so size the memory request accordingly.
resources:
  requests: {cpu: 500m, memory: 512Mi}
affinity: {}
topologySpreadConstraints: []   # default: spread over zones and nodes where possible
podAnnotations:
  prometheus.io/scrape: "true"
  prometheus.io/port: "7480"

# For all pods.
podLabels: {}
priorityClassName: ""
nodeSelector: {}
tolerations: []
extraEnv: []
extraVolumes: []
extraVolumeMounts: []
podSecurityContext:
  runAsNonRoot: true
  fsGroup: 999       # set null on OpenShift, which assigns one
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: {type: RuntimeDefault}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}

commonLabels: {}
clusterDomain: cluster.local

# From earlier releases. Members now keep their ids on their volumes, so `members` only gives the number of pods and
# the N of each pod's certificate. Fewer than three `founders` allow that many members.
members: []
founders: []
