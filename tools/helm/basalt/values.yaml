# Name and tag of the image that you built from tools/container/Containerfile and pushed.
image: ""
imagePullSecrets: []

# A Secret with the keys rootUser and rootPassword.
existingSecret: ""

# Neither can be changed after the first start.
nodes: 4
drivesPerNode: 1

# The volume of each drive. The storage class should provide local disks with XFS or ext4.
storage:
  size: 100Gi
  className: ""

# RuntimeDefault forbids io_uring, and the Pod Security levels "baseline" and "restricted" forbid Unconfined. For those
# levels, put tools/container/seccomp.json on every machine as /var/lib/kubelet/seccomp/basalt.json, and set
# {type: Localhost, localhostProfile: basalt.json}
seccompProfile:
  type: Unconfined

# For HTTPS, a Secret with tls.crt, tls.key and ca.crt, as cert-manager creates it. The certificate must also cover
# *.RELEASE-nodes.NAMESPACE.svc.CLUSTER_DOMAIN.
tlsSecret: ""
clusterDomain: cluster.local

# Environment variables (docs/reference/settings.md), for example BASALT_SITE_REGION: eu-west-1
environment: {}

# A node uses half of its memory limit unless BASALT_MEMORY is set.
resources:
  requests: {cpu: 1, memory: 4Gi}
  limits: {memory: 4Gi}

# Set to false to let nodes share a machine, for testing.
oneNodePerMachine: true
nodeSelector: {}
tolerations: []
