# Where you have pushed what tools/container/Containerfile builds, with its tag.
image: ""
imagePullSecrets: []

# A Secret with the keys rootUser and rootPassword.
existingSecret: ""

# Neither can be changed after the first start.
nodes: 4
drivesPerNode: 1

# Of each drive. The class should give local disks with XFS or ext4.
storage:
  size: 100Gi
  className: ""

# RuntimeDefault forbids io_uring, and the Pod Security levels "baseline" and "restricted" forbid Unconfined. For those
# levels, put tools/container/seccomp.json on every machine as /var/lib/kubelet/seccomp/basalt.json, and set
# {type: Localhost, localhostProfile: basalt.json}
seccompProfile:
  type: Unconfined

# For HTTPS, a Secret with tls.crt, tls.key and ca.crt, as cert-manager makes it. The certificate also has to name
# *.RELEASE-nodes.NAMESPACE.svc.CLUSTER_DOMAIN.
tlsSecret: ""
clusterDomain: cluster.local

# Variables of docs/reference/settings.md, as BASALT_SITE_REGION: eu-west-1
environment: {}

# A node takes half of its limit, unless BASALT_MEMORY says otherwise.
resources:
  requests: {cpu: 1, memory: 4Gi}
  limits: {memory: 4Gi}

# false lets nodes share a machine, for a trial.
oneNodePerMachine: true
nodeSelector: {}
tolerations: []
